//! Tests how the program refuses its flags. Its calls need privileges, and are tested in `tests/clients/volumes`.
#![cfg(target_os = "linux")]

use std::process::Command;

#[test]
fn invalid_flags_name_the_fix() {
    let directory = tempfile::tempdir().unwrap();
    let store = directory.path().to_str().unwrap();
    for (store, flag, expected) in [
        (store, "--medium=Memory", "requires --size-limit"),
        (store, "--allow-cache=cache:6378", "expected the http://"),
        ("/a:b", "--size-limit=1Gi", "without a colon"),
        (store, "--size-limit=1Gi", "check --kubelet-dir"),
    ] {
        let output = Command::new(env!("CARGO_BIN_EXE_infinicache-csi"))
            .args(["--node-name=host", "--admin-listen=127.0.0.1:0", flag])
            .args(["--store-dir", store, "--kubelet-dir"])
            .arg(directory.path().join("absent"))
            .env_clear()
            .output()
            .unwrap();
        let text = String::from_utf8_lossy(&output.stderr);
        assert!(
            !output.status.success() && text.contains(expected),
            "{flag}: {text}"
        );
    }
}
