//! Parses answers to PROPFIND: the attributes of files.
//!
//! The answer of a large directory is parsed response by response, so that only one is in memory. Element names are
//! compared without their namespaces, because the answer contains only requested properties.

use bytes::{Bytes, BytesMut};
use percent_encoding::percent_decode_str;
use quick_xml::{Reader, events::Event};

use super::parse_http_date;
use crate::tree::{Name, Node, NodeKind, tag_text};

/// The body of the request: the properties that are needed.
pub(super) const BODY: &str = concat!(
    r#"<?xml version="1.0" encoding="utf-8"?><D:propfind xmlns:D="DAV:"><D:prop>"#,
    r#"<D:resourcetype/><D:getcontentlength/><D:getlastmodified/><D:getetag/></D:prop></D:propfind>"#
);
/// Bytes of the response about one file.
const RESPONSE_BYTES_MAX: usize = 1 << 20;
const RESPONSE: &str = "response";

/// One response: a file or directory at a URL path.
#[derive(Debug, PartialEq)]
pub(super) struct Resource {
    /// The path of its URL, encoded, without a trailing slash.
    pub(super) href: String,
    pub(super) node: Node,
}

impl Resource {
    /// The last component of the path, decoded.
    pub(super) fn name(&self) -> Name {
        let last = self.href.rsplit('/').next().unwrap_or_default();
        match percent_decode_str(last).decode_utf8() {
            Ok(name) => Ok(name.into_owned()),
            Err(_) => Err(percent_decode_str(last).decode_utf8_lossy().into_owned()),
        }
    }

    /// Whether this is the node at `url_path`. The two may be encoded differently.
    pub(super) fn is_at(&self, url_path: &str) -> bool {
        decode(&self.href) == decode(url_path)
    }

    /// Whether this is directly in the directory at `url_path`. Some servers list deeper than they are asked to.
    pub(super) fn is_in(&self, url_path: &str) -> bool {
        self.href.rsplit_once('/').is_some_and(|(parent, _)| decode(parent) == decode(url_path))
    }
}

fn decode(url_path: &str) -> Vec<u8> {
    percent_decode_str(url_path.trim_end_matches('/')).collect()
}

/// Parses an answer incrementally.
#[derive(Debug, Default)]
pub(super) struct MultistatusParser {
    buffer: BytesMut,
    /// The number of leading bytes in `buffer` that are known to contain no `</response>` tag.
    searched: usize,
}

impl MultistatusParser {
    /// Appends received bytes.
    pub(super) fn push(&mut self, bytes: &Bytes) {
        self.buffer.extend_from_slice(bytes);
    }

    /// The next complete response, if there is one. After an error the answer must not be read further.
    pub(super) fn next(&mut self) -> Result<Option<Resource>, String> {
        while let Some(end) = self.end_of_response() {
            let response = self.buffer.split_to(end);
            self.searched = 0;
            if let Some(found) = parse_response(&response)? {
                return Ok(Some(found));
            }
        }
        if self.buffer.len() > RESPONSE_BYTES_MAX {
            return Err("its response about one file is too long".to_owned());
        }
        Ok(None)
    }

    /// Whether the answer is complete.
    pub(super) fn is_complete(&self) -> bool {
        self.buffer.windows(b"multistatus".len()).any(|bytes| bytes == b"multistatus")
    }

    /// Returns the offset just after the first `</response>` tag, with any namespace prefix. Element text cannot
    /// contain such a tag, because `<` is escaped there.
    fn end_of_response(&mut self) -> Option<usize> {
        let mut from = self.searched;
        while let Some(at) = self.buffer[from..].windows(2).position(|bytes| bytes == b"</") {
            let start = from + at + 2;
            let Some(len) = self.buffer[start..].iter().position(|byte| *byte == b'>') else {
                self.searched = from + at;
                return None;
            };
            let name = self.buffer[start..start + len].trim_ascii_end();
            if name.rsplit(|byte| *byte == b':').next() == Some(RESPONSE.as_bytes()) {
                return Some(start + len + 1);
            }
            from = start + len + 1;
        }
        self.searched = self.buffer.len().saturating_sub(1).max(from.min(self.buffer.len()));
        None
    }
}

/// The properties of one `propstat`. A response has several: one for found properties, others for missing ones.
#[derive(Default)]
struct Properties {
    is_collection: bool,
    len: Option<u64>,
    mtime_ns: i64,
    tag: String,
}

/// Parses one response; `None` if it reports that the file does not exist.
fn parse_response(xml: &[u8]) -> Result<Option<Resource>, String> {
    // Skips the elements before the response, which are not closed within these bytes.
    let start = xml.windows(RESPONSE.len()).position(|bytes| bytes == RESPONSE.as_bytes()).unwrap_or(0);
    let start = xml[..start].iter().rposition(|byte| *byte == b'<').unwrap_or(0);
    let mut reader = Reader::from_reader(&xml[start..]);
    let mut href = String::new();
    let mut found = None;
    let mut properties = Properties::default();
    let mut text = String::new();
    let mut is_good = true;
    let mut in_propstat = false;
    loop {
        match reader.read_event().map_err(|error| error.to_string())? {
            Event::Start(element) => {
                text.clear();
                match element.local_name().as_ref() {
                    "propstat" => (properties, is_good, in_propstat) = (Properties::default(), true, true),
                    "collection" => properties.is_collection = true,
                    _ => {}
                }
            }
            Event::Empty(element) if element.local_name().as_ref() == "collection" => properties.is_collection = true,
            Event::Text(part) => text.push_str(&part),
            Event::CData(part) => text.push_str(&part),
            Event::GeneralRef(entity) => text.push(resolve_entity(&entity)?),
            Event::End(element) => match element.local_name().as_ref() {
                "href" if !in_propstat => href = url_path(text.trim()),
                "getcontentlength" => properties.len = text.trim().parse().ok(),
                "getlastmodified" => properties.mtime_ns = parse_http_date(text.trim()),
                "getetag" => properties.tag = tag_text(text.trim()).to_owned(),
                "status" => {
                    is_good = text.split_whitespace().nth(1) == Some("200");
                    if !in_propstat && !is_good {
                        return Ok(None);
                    }
                }
                "propstat" => {
                    if is_good {
                        found = Some(std::mem::take(&mut properties));
                    }
                    in_propstat = false;
                }
                RESPONSE => break,
                _ => {}
            },
            Event::Eof => return Err("it is incomplete".to_owned()),
            _ => {}
        }
    }
    let Some(properties) = found else { return Ok(None) };
    let Properties { is_collection, len, mtime_ns, tag } = properties;
    let node = match (is_collection, len) {
        (true, _) => Node::dir(mtime_ns),
        (false, Some(len)) => Node { kind: NodeKind::File, len, mtime_ns, tag, mode: None },
        (false, None) => Node { kind: NodeKind::Other("a resource without a length"), ..Node::dir(mtime_ns) },
    };
    Ok(Some(Resource { href, node }))
}

/// The path of a URL or path, without a trailing slash.
fn url_path(href: &str) -> String {
    let path = match href.split_once("://") {
        Some((_, rest)) => rest.find('/').map_or("", |at| &rest[at..]),
        None => href,
    };
    path.trim_end_matches('/').to_owned()
}

fn resolve_entity(entity: &quick_xml::events::BytesRef<'_>) -> Result<char, String> {
    if let Some(character) = entity.resolve_char_ref().map_err(|error| error.to_string())? {
        return Ok(character);
    }
    match entity.as_ref() {
        "amp" => Ok('&'),
        "lt" => Ok('<'),
        "gt" => Ok('>'),
        "quot" => Ok('"'),
        "apos" => Ok('\''),
        other => Err(format!("it contains the unknown entity \"{other}\"")),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const APACHE: &str = r#"<?xml version="1.0" encoding="utf-8"?>
<D:multistatus xmlns:D="DAV:" xmlns:ns0="DAV:">
<D:response xmlns:lp1="DAV:" xmlns:g0="DAV:"><D:href>/d/</D:href><D:propstat><D:prop>
<lp1:resourcetype><D:collection/></lp1:resourcetype><lp1:getlastmodified>Sun, 22 Nov 2026 17:13:57 GMT</lp1:getlastmodified>
<lp1:getetag>"1000-64"</lp1:getetag></D:prop><D:status>HTTP/1.1 200 OK</D:status></D:propstat>
<D:propstat><D:prop><g0:getcontentlength/></D:prop><D:status>HTTP/1.1 404 Not Found</D:status></D:propstat></D:response>
<D:response xmlns:lp1="DAV:"><D:href>/d/a%20b&amp;c&#x2b;</D:href><D:propstat><D:prop><lp1:resourcetype/>
<lp1:getcontentlength>3</lp1:getcontentlength><lp1:getlastmodified>Sun, 22 Nov 2026 17:13:58 GMT</lp1:getlastmodified>
<lp1:getetag>W/"3-64"</lp1:getetag></D:prop><D:status>HTTP/1.1 200 OK</D:status></D:propstat></D:response>
<D:response><D:href>/d/gone</D:href><D:status>HTTP/1.1 404 Not Found</D:status></D:response>
</D:multistatus>"#;

    fn all(chunks: &[&str]) -> Result<Vec<Resource>, String> {
        let mut parser = MultistatusParser::default();
        let mut out = Vec::new();
        for chunk in chunks {
            parser.push(&Bytes::copy_from_slice(chunk.as_bytes()));
            while let Some(found) = parser.next()? {
                out.push(found);
            }
        }
        Ok(out)
    }

    #[test]
    fn answer_of_apache_is_parsed() {
        let found = all(&[APACHE]).unwrap();
        assert_eq!(found.len(), 2, "{found:?}");
        assert!(found[0].is_at("/d/") && found[0].node.kind == NodeKind::Dir);
        assert_eq!(found[1].name(), Ok("a b&c+".to_owned()));
        let node = &found[1].node;
        assert_eq!((node.kind, node.len, node.tag.as_str()), (NodeKind::File, 3, "3-64"));
        assert_eq!(node.mtime_ns, 1_795_367_638_000_000_000);
    }

    proptest! {
        #[test]
        fn chunk_boundaries_do_not_matter(cuts in prop::collection::vec(0..APACHE.len(), 0..8)) {
            let mut cuts: Vec<usize> = cuts.into_iter().chain([0, APACHE.len()]).collect();
            cuts.sort_unstable();
            let chunks: Vec<&str> = cuts.windows(2).map(|cut| &APACHE[cut[0]..cut[1]]).collect();
            prop_assert_eq!(all(&chunks).unwrap(), all(&[APACHE]).unwrap());
        }

        #[test]
        fn hostile_answers_never_panic(text in "(<[a-z:/]{0,9}>|</d:response>|response|&[a-z#]{0,4};|[ -~\u{e9}]{0,9}){0,30}") {
            let _ = all(&[&text]);
        }
    }

    #[test]
    fn undecodable_names_and_long_responses_are_errors() {
        let found = Resource { href: "/d/%ff".into(), node: Node::dir(0) };
        assert_eq!(found.name(), Err("\u{fffd}".to_owned()));
        let endless = format!("<D:response>{}", "x".repeat(RESPONSE_BYTES_MAX + 1));
        assert!(all(&[&endless]).is_err());
    }

    #[test]
    fn urls_are_reduced_to_paths() {
        assert_eq!(url_path("http://h:1/a/b/"), "/a/b");
        assert_eq!(url_path("http://h"), "");
        assert_eq!(url_path("/a%2Fb"), "/a%2Fb");
    }
}
