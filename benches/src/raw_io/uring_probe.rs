//! Queries the kernel's io_uring capabilities through a temporary ring, without any I/O.

use std::io;

use corelog::internal::URING_OPERATIONS;
use io_uring::{IoUring, Probe};

/// The io_uring features and operations that the kernel supports.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct UringCapabilities {
    /// `IORING_FEAT_*`, in lower case, as the kernel reports them at setup.
    pub(crate) features: Vec<&'static str>,
    /// The operations that the engine and the baseline need but the kernel lacks.
    pub(crate) missing_operations: Vec<&'static str>,
    /// The total number of operations needed.
    pub(crate) required_operation_count: usize,
    /// Whether SINGLE_ISSUER and DEFER_TASKRUN (Linux 6.1) are available. They are the cheapest way
    /// to receive completions.
    pub(crate) supports_deferred_taskrun: bool,
}

/// Queries the kernel. Fails if it refuses to create or probe a ring.
pub(crate) fn uring_capabilities() -> io::Result<UringCapabilities> {
    let ring = IoUring::new(8)?;
    let mut probe = Probe::new();
    ring.submitter().register_probe(&mut probe)?;
    let params = ring.params();
    let features = [
        (params.is_feature_single_mmap(), "single_mmap"),
        (params.is_feature_nodrop(), "nodrop"),
        (params.is_feature_submit_stable(), "submit_stable"),
        (params.is_feature_rw_cur_pos(), "rw_cur_pos"),
        (params.is_feature_cur_personality(), "cur_personality"),
        (params.is_feature_fast_poll(), "fast_poll"),
        (params.is_feature_poll_32bits(), "poll_32bits"),
        (params.is_feature_sqpoll_nonfixed(), "sqpoll_nonfixed"),
        (params.is_feature_ext_arg(), "ext_arg"),
        (params.is_feature_native_workers(), "native_workers"),
        (params.is_feature_resource_tagging(), "rsrc_tags"),
        (params.is_feature_skip_cqe_on_success(), "cqe_skip"),
        (params.is_feature_linked_file(), "linked_file"),
    ];
    let missing = |(code, name): &(u8, &'static str)| (!probe.is_supported(*code)).then_some(*name);
    let deferred: io::Result<IoUring> =
        IoUring::builder().setup_single_issuer().setup_defer_taskrun().build(8);
    Ok(UringCapabilities {
        features: features.iter().filter(|(has, _)| *has).map(|(_, name)| *name).collect(),
        missing_operations: URING_OPERATIONS.iter().filter_map(missing).collect(),
        required_operation_count: URING_OPERATIONS.len(),
        supports_deferred_taskrun: deferred.is_ok(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernel_supports_every_required_io_uring_operation() {
        let capabilities = uring_capabilities().unwrap();
        assert_eq!(capabilities.missing_operations, [""; 0]);
        assert!(capabilities.features.contains(&"nodrop"), "{capabilities:?}");
        assert!(capabilities.required_operation_count > 20, "{capabilities:?}");
    }
}
