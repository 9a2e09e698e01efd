//! Name resolution in a statically linked program.

/// Makes glibc resolve names with `/etc/hosts` and DNS alone, which are built into it. Other
/// modules in `/etc/nsswitch.conf` are shared libraries of the host's glibc, and loading one can
/// crash a static program. Call this at the start of `main`.
pub fn use_built_in() {
    #[cfg(target_env = "gnu")]
    {
        use std::ffi::{c_char, c_int};

        // SAFETY: the declaration matches `nss.h`.
        unsafe extern "C" {
            fn __nss_configure_lookup(database: *const c_char, services: *const c_char) -> c_int;
        }
        // SAFETY: both arguments are static C strings.
        unsafe { __nss_configure_lookup(c"hosts".as_ptr(), c"files dns".as_ptr()) };
    }
}
