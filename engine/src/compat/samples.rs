//! Re-exports the items for scraping, logging and sending that earlier releases made public.

/// The released items of `ringscrape_exposition`.
pub mod parse {
    pub use ringscrape_exposition::{
        Comment, Dialect, Exemplar, Exposed, NORMAL_NAN, Next, ParseError, Piece, ValueLine, bound,
        comments, empty_labels, exemplar_labels, exposed_labels, kind_in_force, kind_matters,
        next_piece, parse_float, plain_value, series_labels, sorted_labels, value_line,
    };

    /// The released items of `ringscrape_exposition::fuzz`.
    pub mod fuzz {
        pub use ringscrape_exposition::fuzz::{openmetrics, text};
    }

    /// The released items of `ringscrape_exposition::protobuf`.
    pub mod protobuf {
        pub use ringscrape_exposition::protobuf::{
            Fields, Malformed, Value, field_len, get_content, get_varint, put_bytes, put_varint,
            unzigzag, varint_len, zigzag,
        };
    }
}

/// The released items of `ringscrape_fetch`.
pub mod fetch {
    pub use ringscrape_fetch::{
        Access, BodySink, Driver, EVENTS_MAX, Epoll, Event, FetchError, FetchRequest, FetchStats,
        Fetcher, FetcherLimits, LoopWaker, MemoryUse, Now, OpenError, Phase, Received,
        RequestError, RequestSettings, Sockets, TlsError, Transport, Uring, accept,
    };

    /// The released items of `ringscrape_fetch::content_type`.
    pub mod content_type {
        pub use ringscrape_fetch::content_type::{dialect, dialect_of};
    }

    /// The released items of `ringscrape_fetch::fuzz`.
    pub mod fuzz {
        pub use ringscrape_fetch::fuzz::http_response;
    }

    /// The released items of `ringscrape_fetch::inflate`.
    pub mod inflate {
        pub use ringscrape_fetch::inflate::{Gunzip, GzipError, Progress};
    }

    /// The released items of `ringscrape_fetch::response`.
    pub mod response {
        pub use ringscrape_fetch::response::{
            Encoding, Framing, HEAD_BYTES_MAX, Head, ResponseError, ResponseReader, Step,
        };
    }
}

/// The released items of `ringscrape_scrape::matcher`.
pub mod matcher {
    pub use ringscrape_scrape::matcher::{MemoryUse, Tables};
}

/// The released items of `ringscrape_scrape`.
pub mod scrape {
    pub use ringscrape_scrape::{
        BodyReader, Failure, Outcome, Report, ScrapeError, Stats, TargetState, end_of_run, fail,
    };

    /// The former name of [`BodyReader`].
    #[deprecated = "renamed to `BodyReader`"]
    pub type Walk = BodyReader;

    /// The released items of `ringscrape_scrape::fuzz`.
    pub mod fuzz {
        pub use ringscrape_scrape::fuzz::protobuf;
    }

    /// The released items of `ringscrape_scrape::matcher`.
    pub mod matcher {
        pub use ringscrape_scrape::matcher::{MemoryUse, Tables};
    }

    /// The released items of `ringscrape_scrape::model`.
    pub mod model {
        pub use ringscrape_scrape::model::{ExemplarOf, Model, Record, Sample};
    }
}

/// The released items of `ringscrape_shard::schedule`.
pub mod schedule {
    pub use ringscrape_shard::schedule::{Begun, Due, Finished, Next, SlotProgress, Timer, Wheel};

    #[allow(deprecated)]
    pub use self::slots::Turns;

    /// The released items of `ringscrape_shard::schedule::slots`.
    pub mod slots {
        pub use ringscrape_shard::schedule::slots::{Begun, Next, SlotProgress};

        /// The former name of [`SlotProgress`].
        #[deprecated = "renamed to `SlotProgress`"]
        pub type Turns = SlotProgress;
    }

    /// The released items of `ringscrape_shard::schedule::wheel`.
    pub mod wheel {
        pub use ringscrape_shard::schedule::wheel::{Due, Timer, Wheel};
    }

    /// The released items of `ringscrape_shard::schedule::window`.
    pub mod window {
        pub use ringscrape_shard::schedule::window::Finished;
    }
}

/// The released items of `ringscrape_shard::log`.
pub mod log {
    pub use ringscrape_shard::log::{SyncPolicy, prepare, shard_dir};

    /// The released items of `ringscrape_shard::log::disk`.
    pub mod disk {
        pub use ringscrape_shard::log::disk::{Disk, Failed};
    }

    /// The released items of `ringscrape_shard::log::driver`.
    pub mod driver {
        pub use ringscrape_shard::log::driver::{Driver, DriverOptions};
    }

    /// The released items of `ringscrape_shard::log::files`.
    pub mod files {
        pub use ringscrape_shard::log::files::{File, FileSystem};

        // Re-exported under its former name, because a type alias could not be used to construct
        // this unit struct.
        #[deprecated = "renamed to `FileSystem`"]
        pub use ringscrape_shard::log::files::FileSystem as GlommioDisk;
    }

    /// The released items of `ringscrape_shard::log::restore`.
    pub mod restore {
        pub use ringscrape_shard::log::restore::last_scrapes;
    }
}

/// The released items of `ringscrape_shard::memory`.
pub mod memory {
    pub use ringscrape_shard::memory::{give_large_back, heap_bytes, trim};
}

/// The released items of `ringscrape_remote_write`.
pub mod remote_write {
    pub use ringscrape_remote_write::{
        Compression, DropCause, LastAnswer, Message, Notice, Now, Polled, QueueOptions, QueueStats,
        RefusedSeries, Request, RequestId, SendResult, ShardQueue,
    };

    /// The released items of `ringscrape_remote_write::construct`.
    pub mod construct {
        #[allow(deprecated)]
        pub use ringscrape_remote_write::construct::{Constructor, Template};
    }

    /// The released items of `ringscrape_remote_write::derive`.
    pub mod derive {
        pub use ringscrape_remote_write::derive::{Deriver, KnownTarget};
    }

    /// The released items of `ringscrape_remote_write::edits`.
    pub mod edits {
        #[allow(deprecated)]
        pub use ringscrape_remote_write::edits::{Edits, EditsBuilder, Unfit};
    }

    /// The released items of `ringscrape_remote_write::encode`.
    pub mod encode {
        pub use ringscrape_remote_write::encode::{
            Counts, Options, TargetLabels, encode, positions, put_metadata,
        };
    }

    /// The released items of `ringscrape_remote_write::from_log`.
    pub mod from_log {
        pub use ringscrape_remote_write::from_log::{EndpointReader, FromFiles, FromLog};
    }

    /// The released items of `ringscrape_remote_write::metadata`.
    pub mod metadata {
        pub use ringscrape_remote_write::metadata::{FAMILIES_PER_REQUEST_MAX, Metadata};
    }

    /// The released items of `ringscrape_remote_write::pace`.
    pub mod pace {
        pub use ringscrape_remote_write::pace::{Ended, Load, Pace};
    }

    /// The released items of `ringscrape_remote_write::pack`.
    pub mod pack {
        pub use ringscrape_remote_write::pack::Pack;
    }

    /// The released items of `ringscrape_remote_write::permits`.
    pub mod permits {
        pub use ringscrape_remote_write::permits::deal;
    }

    /// The released items of `ringscrape_remote_write::post`.
    pub mod post {
        pub use ringscrape_remote_write::post::{PostError, Poster, PosterReply, ShardRequest};

        /// The former name of [`PosterReply`].
        #[deprecated = "renamed to `PosterReply`"]
        pub type ToShard = PosterReply;
    }

    /// The released items of `ringscrape_remote_write::progress`.
    pub mod progress {
        pub use ringscrape_remote_write::progress::{Left, Progress, left, seconds_left};
    }

    /// The released items of `ringscrape_remote_write::queue`.
    pub mod queue {
        pub use ringscrape_remote_write::queue::{
            Notice, Now, Polled, QueueOptions, RefusedSeries, Request, RequestId, ShardQueue,
        };
    }

    /// The released items of `ringscrape_remote_write::references`.
    pub mod references {
        pub use ringscrape_remote_write::references::References;
    }

    /// The released items of `ringscrape_remote_write::request`.
    pub mod request {
        pub use ringscrape_remote_write::request::{
            Compression, Compressor, Form, Message, OpenRequest, Uses,
        };
    }

    /// The released items of `ringscrape_remote_write::retry`.
    pub mod retry {
        pub use ringscrape_remote_write::retry::{
            Action, Backoff, CONFIG_FAULT_PAUSE_MS, RETRY_AFTER_MS_MAX, SendResult, Written,
            decide, is_out_of_order, retry_after_ms,
        };
    }

    /// The released items of `ringscrape_remote_write::source`.
    pub mod source {
        pub use ringscrape_remote_write::source::{LogSource, Next};
    }

    /// The released items of `ringscrape_remote_write::stats`.
    pub mod stats {
        pub use ringscrape_remote_write::stats::{
            DropCause, LATENCY_BUCKETS_S, LastAnswer, Latency, QueueStats,
        };
    }
}
