//! Lists the reasons for which a push is refused.

/// Why a push is not acknowledged. The text goes to its sender.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs)]
pub enum Refusal {
    #[error("{0}")]
    Malformed(String),
    #[error("the request has more than {0}: send smaller ones")]
    TooLarge(&'static str),
    #[error("{0}")]
    Unsupported(String),
    #[error("the process is starting or stopping: retry later")]
    NotReady,
    #[error("the configuration file has no `remote_write` that could get the samples")]
    NoEndpoint,
    #[error("the WAL's disk is nearly full, fails or does not respond: retry later")]
    Disk,
    #[error("the backlog for the endpoint {endpoint} is near {limit}: retry later")]
    Retention {
        endpoint: Box<str>,
        limit: &'static str,
    },
    #[error("the process is short of memory: retry later")]
    Memory,
    #[error("the process has reached `max_tenants`: raise that, or retry later")]
    Tenants,
    #[error("the request was not received and written in time: retry later")]
    Timeout,
}

impl Refusal {
    /// The values of the label `result` in the push metrics. The first is for a push that is
    /// acknowledged.
    pub const RESULTS: [&str; 11] = [
        "written",
        "malformed",
        "too_large",
        "unsupported",
        "not_ready",
        "no_endpoint",
        "disk",
        "retention",
        "memory",
        "tenants",
        "timeout",
    ];

    /// The index of this refusal's label value in `RESULTS`.
    pub fn index(&self) -> usize {
        match self {
            Self::Malformed(_) => 1,
            Self::TooLarge(_) => 2,
            Self::Unsupported(_) => 3,
            Self::NotReady => 4,
            Self::NoEndpoint => 5,
            Self::Disk => 6,
            Self::Retention { .. } => 7,
            Self::Memory => 8,
            Self::Tenants => 9,
            Self::Timeout => 10,
        }
    }

    /// The HTTP status. It is never 429, after which Prometheus drops the samples.
    pub fn status(&self) -> u16 {
        match self {
            Self::Malformed(_) => 400,
            Self::TooLarge(_) => 413,
            Self::Unsupported(_) => 415,
            _ => 503,
        }
    }
}

impl From<ringscrape_exposition::protobuf::Malformed> for Refusal {
    #[cold]
    fn from(_: ringscrape_exposition::protobuf::Malformed) -> Self {
        Self::Malformed("malformed protobuf: a field is cut short or has the wrong type".into())
    }
}
