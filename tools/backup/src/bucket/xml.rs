//! Parses S3's XML responses: an error ([`S3Error`]), or the pages of a [`Listing`].
//!
//! A listing decides what is restored and what is removed. So a malformed or truncated response must never pass for an empty or shorter
//! listing.

use std::collections::HashSet;

use dstore_storage::date::parse_time;
use roxmltree::{Document, Node, ParsingOptions};

use super::http::SMALL_RESPONSE_BYTES_MAX;
use crate::files::{DirEntry, now_ms};
use crate::hash::sha256;

/// The maximum size of one page of an S3 listing. A page has up to a thousand object names of up to 1 KiB each.
pub(super) const PAGE_BYTES_MAX: u64 = 4 << 20;
/// The maximum number of element and text nodes in an XML response from S3.
const XML_NODES_MAX: u32 = 200_000;
/// The maximum memory for the result of listing a bucket, which is enough for about four million files.
const LISTING_BYTES_MAX: usize = 512 << 20;
/// The maximum number of pages in one S3 listing. The limit allows for empty pages, which S3 may return if a bucket has many delete
/// markers.
const LISTING_PAGES_MAX: usize = 20_000;
/// The code and the message of an S3 error are each truncated to this length.
const ERROR_TEXT_CHARS_MAX: usize = 500;

fn parse(body: &[u8]) -> Option<Document<'_>> {
    // Trim the spaces that S3 sends as a keep-alive during slow requests.
    let text = str::from_utf8(body.trim_ascii()).ok()?;
    Document::parse_with_options(text, ParsingOptions { nodes_limit: XML_NODES_MAX, ..ParsingOptions::default() }).ok()
}

/// The text of an element's child.
fn child_text<'a>(element: Node<'a, '_>, name: &str) -> Option<&'a str> {
    element.children().find(|child| child.tag_name().name() == name)?.text()
}

/// An `<Error>` document. It may come with any status, also with 200.
#[derive(Debug, Default)]
pub(super) struct S3Error {
    pub(super) code: String,
    pub(super) message: String,
}

impl S3Error {
    /// Parses a response body as an S3 `<Error>` document, or returns `None` if it is not one. A backup store has no XML files, so a
    /// downloaded file is never mistaken for an error.
    pub(super) fn parse(body: &[u8]) -> Option<S3Error> {
        let document = Some(body).filter(|body| body.len() as u64 <= SMALL_RESPONSE_BYTES_MAX).and_then(parse)?;
        let root = Some(document.root_element()).filter(|root| root.tag_name().name() == "Error")?;
        let part = |name| {
            child_text(root, name)
                .unwrap_or_default()
                .chars()
                .filter(|c| !c.is_control())
                .take(ERROR_TEXT_CHARS_MAX)
                .collect()
        };
        Some(S3Error { code: part("Code"), message: part("Message") })
    }
}

/// One answer to `ListObjectsV2`.
#[derive(Debug)]
pub(super) struct ListObjectsPage {
    files: Vec<DirEntry>,
    /// The continuation token that requests the listing's next page, or `None` on the last page.
    next: Option<String>,
}

impl ListObjectsPage {
    /// Parses one page of an S3 listing, and strips `prefix` from each object name. Fails unless every name starts with `prefix` followed
    /// by `beginning`.
    pub(super) fn parse(body: &[u8], prefix: &str, beginning: &str) -> Result<ListObjectsPage, &'static str> {
        let document = parse(body).filter(|document| document.root_element().tag_name().name().starts_with("List"));
        let document = document.ok_or("the answer is no listing")?;
        let (root, mut files) = (document.root_element(), Vec::new());
        if root.tag_name().name() == "ListAllMyBucketsResult" {
            return Err("the service lists buckets, not files");
        }
        for element in root.children() {
            let (tag, is_directory) = match element.tag_name().name() {
                "Contents" => ("Key", false),
                "CommonPrefixes" => ("Prefix", true),
                _ => continue,
            };
            let name = child_text(element, tag).and_then(|name| name.strip_prefix(prefix));
            let name = name.filter(|name| name.starts_with(beginning)).ok_or("the service lists other files")?;
            // Consoles and copying tools make empty objects that stand for folders.
            if name.is_empty() || !is_directory && name.ends_with('/') {
                continue;
            }
            files.push(DirEntry {
                name: name.trim_end_matches('/').to_owned(),
                bytes: child_text(element, "Size").and_then(|size| size.parse().ok()).unwrap_or(0),
                is_directory,
                is_cold: matches!(child_text(element, "StorageClass"), Some("GLACIER" | "DEEP_ARCHIVE")),
                changed_ms: child_text(element, "LastModified").and_then(parse_time).unwrap_or_else(now_ms),
            });
        }
        let next = child_text(root, "NextContinuationToken").map(str::to_owned);
        if next.is_none() && child_text(root, "IsTruncated") == Some("true") {
            return Err("the service lists only some of the files");
        }
        Ok(ListObjectsPage { files, next })
    }

    pub(super) fn lacks_file(&self, name: &str) -> bool {
        self.files.iter().all(|file| file.name != name)
    }
}

/// Collects the pages of one listing, with bounds on their number and memory.
#[derive(Debug, Default)]
pub(super) struct Listing {
    files: Vec<DirEntry>,
    bytes: usize,
    /// Hashes of the continuation tokens seen so far; `firsts` has those of each page's first file name. A repeated hash means that the S3
    /// listing is looping.
    tokens: HashSet<[u8; 32]>,
    firsts: HashSet<[u8; 32]>,
}

impl Listing {
    /// Adds one page of an S3 listing. Returns the continuation token for the next page, if any.
    pub(super) fn add(&mut self, page: ListObjectsPage) -> Result<Option<String>, &'static str> {
        let first = page.files.iter().find(|file| !file.is_directory);
        let repeats = first.is_some_and(|file| !self.firsts.insert(sha256(file.name.as_bytes())))
            || page.next.as_ref().is_some_and(|token| !self.tokens.insert(sha256(token.as_bytes())));
        if repeats || self.tokens.len() > LISTING_PAGES_MAX {
            return Err("the service's listing does not end");
        }
        self.bytes += page.files.iter().map(|file| size_of::<DirEntry>() + file.name.len()).sum::<usize>();
        if self.bytes > LISTING_BYTES_MAX {
            return Err("the service lists more files than fit into 512 MiB");
        }
        self.files.extend(page.files);
        Ok(page.next)
    }

    /// Returns the files of all collected pages, sorted by name.
    pub(super) fn finish(mut self) -> Vec<DirEntry> {
        self.files.sort_unstable();
        self.files
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(content: &str) -> Result<ListObjectsPage, &'static str> {
        ListObjectsPage::parse(format!("<ListBucketResult>{content}</ListBucketResult>").as_bytes(), "p/", "log/")
    }

    #[test]
    fn only_a_whole_listing_of_the_right_files_is_one() {
        for body in ["", "<html/>", "<Error/>", "<ListAllMyBucketsResult/>", "<ListBucketResult><Contents>"] {
            assert!(ListObjectsPage::parse(body.as_bytes(), "", "").is_err(), "{body}");
        }
        for content in ["<IsTruncated>true</IsTruncated>", "<Contents/>", "<Contents><Key>p/FORMAT</Key></Contents>"] {
            assert!(page(content).is_err(), "{content}");
        }
        let files =
            page("<Contents><Key>p/log/</Key></Contents><Contents><Key>p/log/a</Key></Contents>").unwrap().files;
        assert_eq!(files.iter().map(|file| &file.name).collect::<Vec<_>>(), ["log/a"]);
    }

    #[test]
    fn a_listing_is_bounded() {
        let mut listing = Listing::default();
        let refused = (0..).find(|token: &usize| {
            listing.add(ListObjectsPage { files: Vec::new(), next: Some(token.to_string()) }).is_err()
        });
        assert_eq!(refused, Some(LISTING_PAGES_MAX));
        let mut full = Listing { bytes: LISTING_BYTES_MAX, ..Listing::default() };
        assert!(full.add(page("<Contents><Key>p/log/a</Key></Contents>").unwrap()).is_err());
    }
}
