//! Compresses the metrics for scrapers that ask for it.

use std::io::Write;

use flate2::Compression;
use flate2::write::GzEncoder;
use http::HeaderMap;
use http::header::ACCEPT_ENCODING;
use runtime::seam::yield_now;

/// The headers of a compressed response.
pub const HEADERS: [(&str, &str); 2] = [("content-encoding", "gzip"), ("vary", "Accept-Encoding")];

/// Input for one turn of an executor.
const STEP_BYTES: usize = 8 << 10;

const IN_MEMORY: &str = "writing to memory does not fail";

/// Whether a request accepts gzip, and does not prefer the plain text (RFC 9110, section 12.5.3).
pub fn is_wanted(request: &HeaderMap) -> bool {
    let weight_of = |names: &[&str]| {
        let lines = request
            .get_all(ACCEPT_ENCODING)
            .iter()
            .flat_map(|it| it.to_str());
        lines.flat_map(|line| line.split(',')).find_map(|item| {
            let mut parts = item.split([';', '=']).map(str::trim);
            let coding = parts.next()?;
            let weight = parts.skip_while(|it| !it.eq_ignore_ascii_case("q")).nth(1);
            let is_named = names.iter().any(|it| it.eq_ignore_ascii_case(coding));
            is_named.then(|| weight.map_or(1.0, |it| it.parse::<f32>().unwrap_or(0.0)))
        })
    };
    let others = weight_of(&["*"]).unwrap_or(0.0);
    let gzip = weight_of(&["gzip", "x-gzip"]).unwrap_or(others);
    gzip > 0.0 && gzip >= weight_of(&["identity"]).unwrap_or(others)
}

pub fn compress(page: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    encoder.write_all(page).expect(IN_MEMORY);
    encoder.finish().expect(IN_MEMORY)
}

/// Like [`compress`], but lets the executor's other tasks run in between.
pub async fn compress_in_steps(page: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    for step in page.chunks(STEP_BYTES) {
        yield_now().await;
        encoder.write_all(step).expect(IN_MEMORY);
    }
    encoder.finish().expect(IN_MEMORY)
}
