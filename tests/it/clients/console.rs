//! Runs the web console's browser tests, which are in `tests/clients/browser/console.test.js`.

use super::tools::{install_client, run};
use crate::process::{DOHLE, with_timeout};
use crate::programs::is_missing;

mod browser {
    use super::*;

    #[test]
    fn console_works_in_a_browser() {
        if is_missing(&["node", "npm", "chromium", "kcat", "java", "mvn"]) {
            return;
        }
        install_client("kafka-tools.sh");
        run(with_timeout(&install_client("browser.sh")).args(["console.test.js", DOHLE]), "");
    }
}
