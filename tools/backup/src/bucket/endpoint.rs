//! [`Endpoint`]: resolves a bucket's address from the environment variables and the profile that Amazon's tools use.

use anyhow::{Context as _, ensure};
use futures_executor::block_on;
use percent_encoding::utf8_percent_encode;
use reqsign_aws_v4::constants::AWS_URI_ENCODE_SET;
use reqsign_aws_v4::{Profile, SharedConfig};
use reqsign_core::Context;
use ureq::http::Uri;

/// The partitions of AWS that are not under `amazonaws.com`: the prefix of their regions, and their domain.
const PARTITIONS: [(&str, &str); 6] = [
    ("cn-", "amazonaws.com.cn"),
    ("eusc-", "amazonaws.eu"),
    ("us-iso-", "c2s.ic.gov"),
    ("us-isob-", "sc2s.sgov.gov"),
    ("eu-isoe-", "cloud.adc-e.uk"),
    ("us-isof-", "csp.hci.ic.gov"),
];

/// The URL, region and CA bundle of a bucket.
#[derive(Debug)]
pub(super) struct Endpoint {
    /// The URL of the bucket, without a slash at its end.
    pub(super) url: String,
    pub(super) region: String,
    /// The file with the CAs to trust.
    pub(super) ca_bundle: Option<String>,
}

/// Percent-encodes a segment of a path, or a value in a query.
pub(super) fn percent_encode(text: &str) -> String {
    utf8_percent_encode(text, &AWS_URI_ENCODE_SET).to_string()
}

impl Endpoint {
    pub(super) fn resolve(context: &Context, bucket: &str) -> anyhow::Result<Endpoint> {
        ensure!(!bucket.is_empty(), "the name of a bucket is needed: s3://BUCKET/PREFIX");
        let profile = block_on(SharedConfig::new().load(context)).context("~/.aws/config or ~/.aws/credentials")?;
        let (bucket, region) = (percent_encode(bucket), profile.region().unwrap_or("us-east-1").to_owned());
        let service = context.env_var("AWS_ENDPOINT_URL_S3").or_else(|| context.env_var("AWS_ENDPOINT_URL"));
        let service = service.or_else(|| s3_url_from_services_section(context, &profile));
        let partition = PARTITIONS.iter().find(|(prefix, _)| region.starts_with(prefix));
        let domain = partition.map_or("amazonaws.com", |(_, domain)| domain);
        let url = match service.as_deref().or(profile.endpoint_url()) {
            Some(service) => {
                let is_url = |uri: Uri| matches!(uri.scheme_str(), Some("http" | "https"));
                ensure!(
                    service.parse().is_ok_and(is_url) && !service.contains(['?', '#']),
                    "AWS_ENDPOINT_URL is no address such as https://s3.example.com: {service}"
                );
                format!("{}/{bucket}", service.trim_end_matches('/'))
            }
            // Amazon's wildcard certificates do not cover bucket names with dots, so these use path-style URLs.
            None if bucket.contains('.') => format!("https://s3.{region}.{domain}/{bucket}"),
            None => format!("https://{bucket}.s3.{region}.{domain}"),
        };
        let ca_bundle = context.env_var("AWS_CA_BUNDLE").or_else(|| profile.get("ca_bundle").map(str::to_owned));
        Ok(Endpoint { url, region, ca_bundle })
    }
}

/// Reads the S3 `endpoint_url` from the `[services NAME]` section that the AWS profile refers to. The `reqsign` crate cannot do this,
/// because it reads only the STS endpoint from that section.
fn s3_url_from_services_section(context: &Context, profile: &Profile) -> Option<String> {
    let header = format!("[services {}]", profile.get("services")?);
    let path = context.env_var("AWS_CONFIG_FILE").unwrap_or_else(|| "~/.aws/config".to_owned());
    let text = block_on(context.file_read_as_string(&context.expand_home_dir(&path)?)).ok()?;
    let section = text.lines().skip_while(|line| *line != header).skip(1).take_while(|line| !line.starts_with('['));
    let below = section.filter_map(|line| line.split_once('=')).skip_while(|(name, _)| name.trim_end() != "s3").skip(1);
    let mut nested = below.take_while(|(name, _)| name.starts_with(' '));
    nested.find(|(name, _)| name.trim() == "endpoint_url").map(|(_, url)| url.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::super::host::signing_context;
    use super::*;

    #[test]
    fn variables_come_before_the_profile() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let config = "\u{feff}[default]\r\n  # mine\r\n  output = json\r\n  region = eu-west-1\r\n\
                      [profile own]\ns3 =\n  region = nested\nendpoint_url = http://own.example/s3/\n\
                      [profile each]\nservices = list\nendpoint_url = http://other.example\n\
                      [services list]\nsts =\n  endpoint_url = http://sts.example\ns3 =\n  endpoint_url = http://s3.example\n";
        std::fs::write(&file, config).unwrap();
        let find = |bucket, variables: &[(&str, &str)]| {
            let variables = [variables, &[("AWS_CONFIG_FILE", file.path().to_str().unwrap())]].concat();
            let variables = variables.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned()));
            Endpoint::resolve(&signing_context(variables.collect()), bucket).map(|found| found.url)
        };
        assert_eq!(find("b", &[]).unwrap(), "https://b.s3.eu-west-1.amazonaws.com");
        assert_eq!(find("a.b", &[("AWS_REGION", "cn-north-1")]).unwrap(), "https://s3.cn-north-1.amazonaws.com.cn/a.b");
        for (region, domain) in [
            ("eusc-de-east-1", "amazonaws.eu"),
            ("us-gov-west-1", "amazonaws.com"),
            ("us-iso-east-1", "c2s.ic.gov"),
            ("us-isob-east-1", "sc2s.sgov.gov"),
            ("eu-isoe-west-1", "cloud.adc-e.uk"),
            ("us-isof-south-1", "csp.hci.ic.gov"),
        ] {
            assert_eq!(find("b", &[("AWS_REGION", region)]).unwrap(), format!("https://b.s3.{region}.{domain}"));
        }
        assert_eq!(find("b", &[("AWS_PROFILE", "own")]).unwrap(), "http://own.example/s3/b");
        assert_eq!(find("b", &[("AWS_PROFILE", "each")]).unwrap(), "http://s3.example/b");
        let both = [("AWS_PROFILE", "each"), ("AWS_ENDPOINT_URL", "http://set.example")];
        assert_eq!(find("b", &both).unwrap(), "http://set.example/b");
        for wrong in ["s3.example:9000", "ftp://s3.example", "http://s3.example/?x"] {
            assert!(find("b", &[("AWS_ENDPOINT_URL", wrong)]).is_err(), "{wrong}");
        }
    }

    #[test]
    fn what_is_no_letter_is_encoded() {
        assert_eq!(percent_encode("a/b c+ü~"), "a%2Fb%20c%2B%C3%BC~");
    }
}
