# In the repository's root: docker build -f scripts/deploy/Dockerfile -t corelog .
FROM docker.io/library/rust:1.95-bookworm AS build
WORKDIR /src
COPY . .
# The commit for --version: --build-arg CORELOG_COMMIT=$(git rev-parse --short=12 HEAD)
ARG CORELOG_COMMIT
RUN cargo build --release --locked -p corelog-broker -p corelog-dump

FROM docker.io/library/debian:bookworm-slim
# The certificates are for S3, and curl is for the health check.
RUN apt-get update \
    && apt-get install -y --no-install-recommends ca-certificates curl \
    && rm -rf /var/lib/apt/lists/*
COPY --from=build /src/target/release/corelog-broker /src/target/release/corelog-dump /usr/local/bin/
COPY LICENSE /usr/share/doc/corelog/

# A container that is started with another uid has group 0, so it can also write to a new volume.
RUN install -d -o 10001 -g 0 -m 0770 /var/lib/corelog
USER 10001:10001
VOLUME /var/lib/corelog

# Unlike arguments, these variables also apply to commands such as `docker exec NAME corelog-broker scrub`.
ENV CORELOG_DATA=/var/lib/corelog/data
ENV CORELOG_LISTEN=0.0.0.0:8090
ENV CORELOG_METRICS=0.0.0.0:9090
EXPOSE 8090 9090
HEALTHCHECK --start-period=5m CMD ["curl", "-fsS", "--noproxy", "*", "http://127.0.0.1:9090/serving"]
ENTRYPOINT ["corelog-broker"]
