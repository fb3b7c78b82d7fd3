//! Runs `tests/qualify.py`, which tests the command that qualifies a release.

mod python {
    use std::process::Command;

    use crate::{harness, programs};

    #[test]
    fn a_qualification_stops_resumes_and_reuses_steps() {
        if programs::is_missing(&["python3", "git"]) {
            return;
        }
        harness::acquire_process_permit();
        let mut command = Command::new("python3");
        command.arg("tests/qualify.py").current_dir(env!("CARGO_MANIFEST_DIR"));
        let output = command.output().unwrap();
        println!("{}", String::from_utf8_lossy(&output.stdout));
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
}
