//! [`ReplyCounter`]: counts whole replies in a stream of bytes without keeping them.

use anyhow::{bail, ensure};

/// The text that stands for a null reply in error reports.
pub const NULL_REPLY_DESCRIPTION: &str = "nothing";

/// Maximum length of a RESP header line.
const LINE_BYTES_MAX: usize = 512;

/// An incremental RESP parser that counts one connection's replies.
#[derive(Debug, Default)]
pub struct ReplyCounter {
    /// The bytes received so far of an incomplete RESP line.
    line: Vec<u8>,
    /// The bytes still to skip of the current bulk string, including its CRLF.
    skip: usize,
    /// The number of array elements that the current reply still lacks.
    parts: usize,
}

impl ReplyCounter {
    /// Parses the next bytes from the connection, and returns how many replies they complete, including error and null replies. Calls
    /// `on_error` with the text of each error reply, and with [`NULL_REPLY_DESCRIPTION`] for each null reply.
    ///
    /// # Errors
    ///
    /// `on_error` fails, or the input is not valid RESP.
    pub fn feed(
        &mut self,
        mut input: &[u8],
        on_error: &mut dyn FnMut(&str) -> anyhow::Result<()>,
    ) -> anyhow::Result<usize> {
        let mut whole = 0;
        while !input.is_empty() {
            if self.skip > 0 {
                let skipped = self.skip.min(input.len());
                (self.skip, input) = (self.skip - skipped, &input[skipped..]);
                if self.skip == 0 {
                    whole += self.finish_element();
                }
                continue;
            }
            let Some(end) = input.iter().position(|byte| *byte == b'\n') else {
                self.line.extend_from_slice(input);
                ensure!(self.line.len() <= LINE_BYTES_MAX, "a line of a reply does not end");
                break;
            };
            let head = if self.line.is_empty() {
                self.parse_header(&input[..end], on_error)?
            } else {
                let mut line = std::mem::take(&mut self.line);
                line.extend_from_slice(&input[..end]);
                self.parse_header(&line, on_error)?
            };
            input = &input[end + 1..];
            if head {
                whole += self.finish_element();
            }
        }
        Ok(whole)
    }

    /// Parses a RESP header line. Returns whether the line is a complete value, which may be a reply or an element of an array.
    fn parse_header(
        &mut self,
        line: &[u8],
        on_error: &mut dyn FnMut(&str) -> anyhow::Result<()>,
    ) -> anyhow::Result<bool> {
        let text = String::from_utf8_lossy(line);
        let text = text.trim_end();
        let number = || text.get(1..)?.parse::<usize>().ok();
        match (line.first(), number()) {
            (Some(b'+' | b':'), _) => Ok(true),
            (Some(b'$'), Some(length)) => {
                self.skip = length + 2;
                Ok(false)
            }
            (Some(b'*'), Some(0)) => Ok(true),
            (Some(b'*'), Some(parts)) => {
                // A nested array counts as one element of its parent.
                self.parts = self.parts.saturating_sub(1) + parts;
                Ok(false)
            }
            (Some(b'-'), _) => on_error(&text[1..]).map(|()| true),
            _ if matches!(text, "$-1" | "*-1" | "_") => on_error(NULL_REPLY_DESCRIPTION).map(|()| true),
            _ => bail!("the server answered: {text}"),
        }
    }

    fn finish_element(&mut self) -> usize {
        if self.parts == 0 {
            return 1;
        }
        self.parts -= 1;
        usize::from(self.parts == 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_are_counted_however_they_are_cut() {
        let stream = b"+OK\r\n$3\r\na\nb\r\n*2\r\n$0\r\n\r\n:7\r\n*0\r\n-ERR no\r\n$-1\r\n+OK\r\n";
        for cut in 0..stream.len() {
            let mut replies = ReplyCounter::default();
            let mut told = Vec::new();
            let mut on_error = |text: &str| {
                told.push(text.to_owned());
                Ok(())
            };
            let first = replies.feed(&stream[..cut], &mut on_error).unwrap();
            assert_eq!(first + replies.feed(&stream[cut..], &mut on_error).unwrap(), 7, "cut at {cut}");
            assert_eq!(told, ["ERR no", NULL_REPLY_DESCRIPTION]);
        }
    }

    #[test]
    fn nested_arrays_are_one_reply() {
        let stream = b"*3\r\n*2\r\n:1\r\n*0\r\n:2\r\n*1\r\n:3\r\n+OK\r\n";
        assert_eq!(ReplyCounter::default().feed(stream, &mut |_| Ok(())).unwrap(), 2);
    }

    #[test]
    fn other_protocols_are_refused() {
        for answer in ["what\r\n", "HTTP/1.1 400 Bad Request\r\n", "\r\n"] {
            assert!(ReplyCounter::default().feed(answer.as_bytes(), &mut |_| Ok(())).is_err(), "{answer}");
        }
    }
}
