#!/usr/bin/env bash
# Runs the tiering tests, or COMMAND, against a SeaweedFS server that it starts on loopback.
# Usage: scripts/test-s3.sh [COMMAND..]
# Needs curl, cargo-nextest, and `weed` on the PATH or micromamba to install it. Uses the ports 19400 to 19413.
# CORELOG_TEST_S3_PORT and CORELOG_TEST_S3_BUCKET give COMMAND another client port and bucket.
set -euo pipefail
cd "$(dirname "$0")/.."
PATH=$PATH:$PWD/target/seaweedfs/bin
if ! command -v weed >/dev/null; then
    command -v micromamba >/dev/null || { echo "$0: install SeaweedFS, or micromamba" >&2; exit 2; }
    micromamba create -y -q -p "$PWD/target/seaweedfs" -c conda-forge seaweedfs
fi
port=${CORELOG_TEST_S3_PORT:-19400}
bucket=${CORELOG_TEST_S3_BUCKET:-test}
mkdir -p target/tmp
dir=$(mktemp -d "$PWD/target/tmp/s3.XXXXXX")
echo '{"identities":[{"name":"test","credentials":[{"accessKey":"test","secretKey":"testtest"}],
"actions":["Admin","Read","Write","List"]}]}' >"$dir/s3.json"
(cd "$dir" && exec weed server -dir=. -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.telemetry=false \
    -master.port=19401 -master.port.grpc=19411 -volume.port=19402 -volume.port.grpc=19412 \
    -filer.port=19403 -filer.port.grpc=19413 -s3 -s3.port="$port" -s3.port.grpc=19410 -s3.port.iceberg=0 \
    -s3.config=s3.json -master.volumeSizeLimitMB=1024 -volume.max=64 -volume.preStopSeconds=0) \
    >"$dir/log" 2>&1 &
server=$!
# SIGKILL, because the server takes 30 s to stop after SIGTERM.
trap 'kill -KILL "$server" 2>/dev/null; wait "$server" 2>/dev/null || true; rm -rf "$dir"' EXIT

export CORELOG_TEST_S3=http://127.0.0.1:$port
put() {
    curl -sf -o /dev/null -m 10 --noproxy '*' --aws-sigv4 aws:amz:us-east-1:s3 -u test:testtest \
        -H 'x-amz-content-sha256: UNSIGNED-PAYLOAD' -X PUT "$@"
}
# The first object also makes the server allocate its volumes.
until put "$CORELOG_TEST_S3/$bucket" || true; put -d ready "$CORELOG_TEST_S3/$bucket/ready"; do
    if ((SECONDS > 300)) || ! kill -0 "$server" 2>/dev/null; then
        tail -n 30 "$dir/log" >&2
        echo "$0: the server did not start" >&2
        exit 1
    fi
    sleep 0.5
done
if (($#)); then
    "$@"
else
    # With --workspace, this reuses the build of the default tier.
    cargo nextest run --workspace --locked --test tier --test broker -E 'binary(=tier) | test(/tier::/)'
fi
