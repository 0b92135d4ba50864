//! Logs the series of a failed request, for `failed_request_logging`.

use crate::compress::request::{Compression, Message};
use crate::encode::wire::{
    TAG_FIELD_1, get_content, get_varint, labels_text, put_bytes, put_label,
};
use crate::otlp::{self, response::partial_success};
use crate::queue::Request;
use crate::queue::retry::SendResult;
use ringscrape_model::otlp::Otlp;

/// The maximum number of series logged per request.
const SERIES_MAX: usize = 100;
/// The maximum number of label bytes logged per series.
const SERIES_BYTES_MAX: usize = 500;
/// The largest uncompressed OTLP request whose points are logged.
const RAW_BYTES_MAX: usize = 64 << 20;

/// Whether the request failed as a whole or in part.
pub(super) fn is_failure(result: &SendResult) -> bool {
    !matches!(result, SendResult::Status { code, .. } if code / 100 == 2)
        || partial_success(result.text()).is_some_and(|(rejected, _)| rejected > 0)
}

/// Logs the request at debug level. The body is decoded only if that level is enabled.
pub(super) fn log(url: &str, otlp: Option<Otlp>, request: &Request, result: &SendResult) {
    tracing::debug!(
        url,
        ?result,
        samples = request.samples,
        series = otlp.map_or_else(|| series(request), |otlp| points_text(request, otlp)),
        "a remote write request has failed"
    );
}

fn points_text(request: &Request, settings: Otlp) -> Option<String> {
    let raw = otlp::body::uncompress(&request.body, settings.encoding, RAW_BYTES_MAX)?;
    let mut cut = otlp::request::PointSplitter::new(&raw);
    let all = (0..SERIES_MAX).map_while(|_| Some(labels_text(cut.next()?, SERIES_BYTES_MAX)));
    Some(Vec::from_iter(all).join(" "))
}

fn series(request: &Request) -> Option<String> {
    let message = match request.form.compression {
        Compression::Snappy => snap::raw::Decoder::new()
            .decompress_vec(&request.body)
            .ok()?,
        Compression::Zstd => zstd::decode_all(&request.body[..]).ok()?,
    };
    let is_v2 = request.form.message == Message::V2;
    let symbols = fields(&message, 4);
    let mut all = Vec::new();
    for series in fields(&message, if is_v2 { 5 } else { 1 })
        .into_iter()
        .take(SERIES_MAX)
    {
        let mut labels = Vec::new();
        for field in fields(series, 1) {
            if !is_v2 {
                put_bytes(&mut labels, TAG_FIELD_1, field);
                continue;
            }
            let mut at = 0;
            let mut symbol =
                || str::from_utf8(symbols.get(get_varint(field, &mut at).ok()? as usize)?).ok();
            while let (Some(name), Some(value)) = (symbol(), symbol()) {
                put_label(&mut labels, name, value);
            }
        }
        all.push(labels_text(&labels, SERIES_BYTES_MAX));
    }
    Some(all.join(" "))
}

/// Returns the contents of all protobuf fields with this number. `message` must have only
/// length-delimited fields.
fn fields(message: &[u8], number: u64) -> Vec<&[u8]> {
    let mut found = Vec::new();
    let mut at = 0;
    while let Ok(tag) = get_varint(message, &mut at)
        && let Ok(content) = get_content(message, &mut at)
    {
        found.extend(message.get(content).filter(|_| tag >> 3 == number));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partly_refused_request_is_a_failure() {
        for (code, reason, has_failed) in [
            (204, "", false),
            (409, "add 1 series: conflict", true),
            (400, "user=a: per-user series limit", true),
            (429, "(err-mimir-max-active-series)", true),
        ] {
            let result = SendResult::Status {
                code,
                retry_after_ms: None,
                reason: reason.to_owned(),
                written: None,
            };
            assert_eq!(is_failure(&result), has_failed, "{code}");
        }
    }
}
