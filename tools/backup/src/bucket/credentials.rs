//! [`CredentialCache`] caches the S3 credentials, and renews them before they expire. A failed renewal never discards valid
//! credentials.
//!
//! The cache in `reqsign`'s signer does not suit a long-running process: it fails a request when a renewal fails, and
//! never rereads keys without an expiry.

use std::time::Duration;

use anyhow::ensure;
use reqsign_aws_v4::Credential;
use reqsign_core::SigningCredential;
use reqsign_core::time::Timestamp;

/// Temporary credentials are renewed this long before they expire.
const RENEW_BEFORE_EXPIRY: Duration = Duration::from_secs(300);
/// Minimum time between attempts to renew credentials that expire soon.
const RENEWAL_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// `reqsign` signs only with credentials that stay valid for at least this time.
const VALIDITY_FOR_SIGNING_MIN: Duration = Duration::from_secs(10);

/// A cache of the current S3 credentials, which renews them before they expire and after a refusal.
#[derive(Debug, Default)]
pub(super) struct CredentialCache {
    current: Option<Credential>,
    renewed_at: Timestamp,
    is_refused: bool,
}

impl CredentialCache {
    /// Returns the credentials for signing a request, and calls `find` when they need renewal. If `find` fails, the cached credentials are
    /// used until they expire.
    pub(super) fn get_or_renew(
        &mut self,
        now: Timestamp,
        find: impl FnOnce() -> anyhow::Result<Credential>,
    ) -> anyhow::Result<Credential> {
        let usable = self.current.clone().filter(|current| current.is_valid_at(now + VALIDITY_FOR_SIGNING_MIN));
        if let Some(usable) = &usable
            && !self.is_refused
            && (usable.is_valid_at(now + RENEW_BEFORE_EXPIRY) || now < self.renewed_at + RENEWAL_RETRY_INTERVAL)
        {
            return Ok(usable.clone());
        }
        (self.renewed_at, self.is_refused) = (now, false);
        let renewed = find().and_then(|found| {
            ensure!(found.is_valid_at(now + VALIDITY_FOR_SIGNING_MIN), "the credentials are empty, or have expired");
            Ok(self.current.insert(found).clone())
        });
        renewed.or_else(|error| usable.ok_or(error))
    }

    /// Notes that the service has refused the credentials. They may have been rotated, so the next request looks for new ones.
    pub(super) fn mark_credentials_refused(&mut self) {
        self.is_refused = true;
    }
}

#[cfg(test)]
mod tests {
    use anyhow::Context;

    use super::*;

    /// The access key id in use at `second`, if the provider returns the key id and expiry in `source`.
    fn key(credentials: &mut CredentialCache, second: i64, source: Option<(&str, Option<i64>)>) -> Option<String> {
        let at = |second| Timestamp::from_second(second).unwrap();
        let found = source.map(|(id, expires)| Credential {
            access_key_id: id.to_owned(),
            secret_access_key: "secret".to_owned(),
            session_token: None,
            expires_in: expires.map(at),
        });
        credentials.get_or_renew(at(second), || found.context("down")).ok().map(|found| found.access_key_id)
    }

    #[test]
    fn temporary_credentials_are_renewed_in_time_and_outlast_failed_renewals() {
        let (credentials, next) = (&mut CredentialCache::default(), Some(("b", Some(2000))));
        assert_eq!(key(credentials, 0, Some(("a", Some(1000)))).unwrap(), "a");
        assert_eq!(key(credentials, 600, next).unwrap(), "a");
        assert_eq!(key(credentials, 800, None).unwrap(), "a");
        assert_eq!(key(credentials, 801, next).unwrap(), "a", "the source is not asked for each request");
        assert_eq!(key(credentials, 810, Some(("expired", Some(5)))).unwrap(), "a");
        assert_eq!(key(credentials, 820, next).unwrap(), "b");
        assert_eq!(key(credentials, 2000, None), None);
    }

    #[test]
    fn refused_keys_are_read_again() {
        let credentials = &mut CredentialCache::default();
        assert_eq!(key(credentials, 0, Some(("a", None))).unwrap(), "a");
        assert_eq!(key(credentials, 9000, Some(("b", None))).unwrap(), "a");
        credentials.mark_credentials_refused();
        assert_eq!(key(credentials, 9000, Some(("b", None))).unwrap(), "b");
    }
}
