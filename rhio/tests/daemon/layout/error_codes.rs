//! The error code reference is generated from [`ErrorCode`].

use std::path::Path;

use rhio_router::ErrorCode;

const HEADER: &str = "\
# Error codes

An error code identifies why something waits or fails. It appears as `code` and `last_error_code` in the HTTP API, as the `code` label in
metrics and as the `code` field in logs. Codes are stable; message texts are not. To search by symptom, see
[troubleshooting](../operations/troubleshooting.md).

| Code | Meaning | Remedy |
| --- | --- | --- |
";

/// The docs pages that a remedy names, relative to the repository.
fn pages(remedy: &str) -> impl Iterator<Item = &str> {
    remedy.split(['(', ')', ' ']).filter(|word| word.starts_with("docs/"))
}

fn row(cause: ErrorCode) -> String {
    let link = |text: String, page: &str| text.replace(page, &format!("[{page}](../{})", &page["docs/".len()..]));
    let remedy = pages(cause.remedy()).fold(cause.remedy().to_owned(), link);
    format!("| `{}` | {} | {remedy} |\n", cause.code(), cause.meaning())
}

#[test]
fn the_error_code_reference_is_current() {
    let rows: String = ErrorCode::ALL.iter().copied().map(row).collect();
    super::generated::check("docs/reference/error-codes.md", &format!("{HEADER}{rows}"));
}

#[test]
fn remedies_name_only_pages_that_exist() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let named: Vec<_> = ErrorCode::ALL.iter().flat_map(|cause| pages(cause.remedy())).collect();
    assert!(!named.is_empty());
    for page in named {
        assert!(root.join(page).is_file(), "a remedy names {page}, which does not exist");
    }
}
