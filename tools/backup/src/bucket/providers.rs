//! [`CredentialProviderChain`] finds AWS credentials through the providers of `reqsign`. It tries environment variables, the AWS profile,
//! web identity, the ECS container and the EC2 instance, in that order.
//!
//! The first configured source is used, and its errors are final. `reqsign`'s default chain would try the next source instead, which hides
//! the error and may sign requests with the machine's role by accident.

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use backon::{BlockingRetryable, ExponentialBuilder};
use futures_executor::block_on;
use reqsign_aws_v4::{
    AssumeRoleCredentialProvider, AssumeRoleWithWebIdentityCredentialProvider, Credential, ECSCredentialProvider,
    EnvCredentialProvider, IMDSv2CredentialProvider, ProcessCredentialProvider, Profile, ProfileCredentialProvider,
    RequestSigner, SSOCredentialProvider, SharedConfig, StaticCredentialProvider,
};
use reqsign_core::{Context, Error, ProvideCredential, Signer};

use super::http::HttpClient;

/// The maximum number of AWS profiles chained through `source_profile`. A longer chain is assumed to be a cycle.
const PROFILE_CHAIN_DEPTH_MAX: usize = 8;
const ROLE_SESSION_NAME: &str = "dstore";
const NO_CREDENTIALS_MESSAGE: &str =
    "no credentials were found: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or give this machine a role";

/// The result of one credential provider. None if that provider is not configured.
type ProviderResult = anyhow::Result<Option<Credential>>;

/// The chain of AWS credential providers.
pub(super) struct CredentialProviderChain {
    context: Context,
    /// The `reqsign` context for fetching credentials from the EC2 and ECS metadata services. Its HTTP client never uses a proxy.
    local: Context,
    region: String,
}

fn query_provider(context: &Context, provider: &impl ProvideCredential<Credential = Credential>) -> ProviderResult {
    let backoff = ExponentialBuilder::new().with_min_delay(Duration::from_millis(100)).with_max_times(2);
    Ok((|| block_on(provider.provide_credential(context))).retry(backoff).when(Error::is_retryable).call()?)
}

impl CredentialProviderChain {
    pub(super) fn new(context: &Context, http: &HttpClient, region: &str) -> CredentialProviderChain {
        let [context, local] =
            [http.clone(), http.for_metadata_service()].map(|http| context.clone().with_http_send(http));
        CredentialProviderChain { context, local, region: region.to_owned() }
    }

    /// Reads or fetches credentials anew.
    pub(super) fn load_credentials(&self) -> anyhow::Result<Credential> {
        let sources = [
            Self::env_credentials,
            Self::selected_profile_credentials,
            Self::web_identity_credentials,
            Self::ecs_credentials,
            Self::ec2_credentials,
        ];
        let mut found =
            sources.iter().find_map(|source| source(self).transpose()).context(NO_CREDENTIALS_MESSAGE)??;
        found.session_token.take_if(|token| token.is_empty());
        Ok(found)
    }

    fn env_credentials(&self) -> ProviderResult {
        query_provider(&self.context, &EnvCredentialProvider::new())
    }

    fn selected_profile_credentials(&self) -> ProviderResult {
        let chosen = self.context.env_var("AWS_PROFILE");
        let name = chosen.as_deref().unwrap_or("default");
        let found = self.profile_credentials(name, 0).with_context(|| format!("the profile {name}"))?;
        ensure!(found.is_some() || chosen.is_none(), "the file of credentials has no keys for the profile {name}");
        Ok(found)
    }

    fn profile_credentials(&self, name: &str, depth: usize) -> ProviderResult {
        ensure!(depth < PROFILE_CHAIN_DEPTH_MAX, "source_profile leads in a circle");
        let profile = block_on(SharedConfig::new().with_profile(name).load(&self.context))?;
        let Some(role) = profile.get("role_arn") else { return self.credentials_without_role(&profile) };
        if let Some(file) = profile.get("web_identity_token_file") {
            return self.assume_role_with_web_identity(role, file, profile.get("role_session_name"));
        }
        let source = match (profile.get("source_profile"), profile.get("credential_source")) {
            (Some(source), _) if source == name => self.credentials_without_role(&profile),
            (Some(source), _) => self.profile_credentials(source, depth + 1),
            (None, Some("Environment")) => self.env_credentials(),
            (None, Some("EcsContainer")) => self.ecs_credentials(),
            (None, Some("Ec2InstanceMetadata")) => self.ec2_credentials(),
            (None, Some(other)) => bail!("credential_source {other} is unknown"),
            // Use the profile's own keys: some login tools store a role's keys next to `role_arn`.
            (None, None) => {
                return self.credentials_without_role(&profile)?.context("role_arn needs a source_profile").map(Some);
            }
        };
        self.assume_role(role, &profile, &source?.context("the source of its role has no credentials")?)
    }

    fn credentials_without_role(&self, profile: &Profile) -> ProviderResult {
        let name = profile.name();
        if profile.get("aws_access_key_id").is_some_and(|id| !id.is_empty()) {
            query_provider(&self.context, &ProfileCredentialProvider::new().with_profile(name))
        } else if let Some(command) = profile.get("credential_process") {
            query_provider(&self.context, &ProcessCredentialProvider::new().with_command(command))
                .context("credential_process")
        } else if profile.get("sso_account_id").is_some() {
            query_provider(&self.context, &SSOCredentialProvider::new().with_profile(name))
        } else {
            Ok(None)
        }
    }

    fn assume_role(&self, role: &str, profile: &Profile, source: &Credential) -> ProviderResult {
        let mut keys = StaticCredentialProvider::new(&source.access_key_id, &source.secret_access_key);
        if let Some(token) = &source.session_token {
            keys = keys.with_session_token(token);
        }
        let signer = Signer::new(self.context.clone(), keys, RequestSigner::new("sts", &self.region));
        let mut provider = AssumeRoleCredentialProvider::new(role.to_owned(), signer)
            .with_role_session_name(profile.get("role_session_name").unwrap_or(ROLE_SESSION_NAME).to_owned())
            .with_region(self.region.clone())
            .with_regional_sts_endpoint();
        if let Some(id) = profile.get("external_id") {
            provider = provider.with_external_id(id.to_owned());
        }
        query_provider(&self.context, &provider)
    }

    fn web_identity_credentials(&self) -> ProviderResult {
        let Some(file) = self.context.env_var("AWS_WEB_IDENTITY_TOKEN_FILE") else { return Ok(None) };
        let role = self.context.env_var("AWS_ROLE_ARN").context("AWS_WEB_IDENTITY_TOKEN_FILE needs AWS_ROLE_ARN")?;
        self.assume_role_with_web_identity(&role, &file, self.context.env_var("AWS_ROLE_SESSION_NAME").as_deref())
    }

    fn assume_role_with_web_identity(&self, role: &str, file: &str, session: Option<&str>) -> ProviderResult {
        let provider = AssumeRoleWithWebIdentityCredentialProvider::with_config(role.to_owned(), file.into())
            .with_role_session_name(session.unwrap_or(ROLE_SESSION_NAME).to_owned())
            .with_region(self.region.clone())
            .with_regional_sts_endpoint();
        query_provider(&self.context, &provider).with_context(|| format!("the web identity in {file}"))
    }

    fn ecs_credentials(&self) -> ProviderResult {
        // The relative URI takes precedence over the full URI, and the token file over the token, as in Amazon's tools.
        let mut provider = ECSCredentialProvider::new();
        if let Some(path) = self.local.env_var("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI") {
            provider = provider.with_relative_uri(path);
        }
        if let Some(file) = self.local.env_var("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE") {
            provider = provider.with_auth_token_file(file);
        }
        query_provider(&self.local, &provider).context("the container's role service gave no credentials")
    }

    fn ec2_credentials(&self) -> ProviderResult {
        let mut provider = IMDSv2CredentialProvider::new();
        if let Some(url) = self.local.env_var("AWS_EC2_METADATA_SERVICE_ENDPOINT") {
            provider = provider.with_endpoint(url.trim_end_matches('/'));
        }
        query_provider(&self.local, &provider).context(NO_CREDENTIALS_MESSAGE)
    }
}
