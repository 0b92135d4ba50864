//! Defines the flag that relaxes the check of certificates, for all commands that connect to
//! servers.

use clap::{ArgMatches, Args};

const ID: &str = "allow_invalid_issuers";

#[derive(Debug, Clone, Default, Args)]
pub(crate) struct TrustFlags {
    /// Let a trusted certificate vouch for others even if it is not a valid authority.
    ///
    /// This is insecure: the key of any certificate in a CA file can then pose as any server or
    /// client. Use it only until the certificates are replaced.
    #[arg(id = ID, long = "tls.allow-invalid-issuers", global = true)]
    _allow_invalid_issuers: bool,
}

/// Puts the flag into effect if the command has it, and then returns the warning to show.
pub(crate) fn apply(matches: &ArgMatches) -> Option<&'static str> {
    if !matches!(matches.try_get_one(ID), Ok(Some(true))) {
        return apply(matches.subcommand()?.1);
    }
    ringscrape_client::verify::allow_invalid_issuers();
    Some(
        "with --tls.allow-invalid-issuers, the key of any trusted certificate can pose as any \
         server or client: replace the invalid certificates, and remove the flag",
    )
}
