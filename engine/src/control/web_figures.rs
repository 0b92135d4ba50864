//! Writes the metrics of the web server.

use crate::server::FiguresNow;
use ringscrape_metrics::Exposition;
use ringscrape_metrics::table::*;

/// Adds the web server's metrics. TLS, login and reload metrics need a web configuration file.
pub(super) fn write(out: &mut Exposition, web: &FiguresNow) {
    out.sample(&WEB_CONNECTIONS, &[], web.connections as f64);
    out.sample(&WEB_EVICTED, &[], web.evicted as f64);
    let Some(is_loaded) = web.is_loaded else {
        return;
    };
    out.sample(&WEB_CONFIG_SUCCESSFUL, &[], is_loaded.into());
    out.sample(&WEB_CONFIG_TIME, &[], web.loaded_ms as f64 / 1e3);
    if let Some(expires_s) = web.certificate_expires_s {
        out.sample(&WEB_CERTIFICATE_EXPIRY, &[], expires_s as f64);
    }
    for (result, count) in web.handshakes {
        out.sample(&WEB_HANDSHAKES, &[("result", result)], count as f64);
    }
    for (cause, count) in web.unauthorized {
        out.sample(&WEB_UNAUTHORIZED, &[("cause", cause)], count as f64);
    }
}
