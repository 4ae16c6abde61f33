//! The interface of a host in the walkthrough.

pub(super) trait Machine {
    /// Runs shell commands as root in the home directory, and returns their output.
    fn try_shell(&self, script: &str) -> Result<String, String>;

    #[track_caller]
    fn shell(&self, script: &str) -> String {
        match self.try_shell(script) {
            Ok(output) => output,
            Err(output) => panic!("{script}\n{output}"),
        }
    }
}
