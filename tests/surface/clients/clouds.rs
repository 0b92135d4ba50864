//! Tests `sigv4`, `azuread` and `google_iam` against a mock of the clouds' credential services.

use ringscrape_tests::server::Request;
use serde_json::json;

use super::oauth2::{RSA, field, token, verified};
use super::servers::{Mock, run};
use super::{Setup, folder, read, write};

const UUID: &str = "00000000-0000-0000-0000-000000000001";

/// Mocks the clouds' credential services. Each credential's name shows how it was requested.
fn services(request: &Request) -> Option<(u16, String)> {
    let has = |name, value| request.header(name) == Some(value);
    let keys = |id| {
        (
            200,
            json!({"AccessKeyId": id, "SecretAccessKey": "hush", "Token": "hush"}).to_string(),
        )
    };
    let in_session = has("x-aws-ec2-metadata-token", "hush");
    Some(match request.path() {
        "/" => sts(request)?,
        "/latest/api/token" if request.method == "PUT" => (200, "hush".to_owned()),
        "/latest/meta-data/iam/security-credentials/" if in_session => (200, "r\n".to_owned()),
        "/latest/meta-data/iam/security-credentials/r" if in_session => keys("instance"),
        "/container" if has("authorization", "hush-pod") => keys("container"),
        "/metadata/identity/oauth2/token" if has("metadata", "true") => {
            token(request.query(), 3600)
        }
        "/app" if has("x-identity-header", "hush") => token("app", 3600),
        "/computeMetadata/v1/instance/service-accounts/default/token"
            if has("metadata-flavor", "Google") =>
        {
            token("gce", 3600)
        }
        _ => {
            let proofs = [
                "refresh_token",
                "client_secret",
                "client_assertion",
                "assertion",
            ];
            token(proofs.iter().find_map(|name| field(request, name))?, 3600)
        }
    })
}

fn sts(request: &Request) -> Option<(u16, String)> {
    let by = match field(request, "Action")? {
        "AssumeRole" => request
            .header("authorization")
            .filter(|value| value.contains("/sts/"))?
            .split(['=', '/'])
            .nth(1)?,
        _ => field(request, "WebIdentityToken")?,
    };
    let role = field(request, "RoleArn")?;
    let external = field(request, "ExternalId").unwrap_or_default();
    let response = format!(
        "<Credentials><AccessKeyId>{by}.{role}{external}</AccessKeyId>
         <SecretAccessKey>hush</SecretAccessKey><SessionToken>hush-session</SessionToken>
         <Expiration>2999-01-01T00:00:00Z</Expiration></Credentials>"
    );
    Some(match role {
        "denied" => (
            403,
            "<Code>AccessDenied</Code><Message>no</Message>".to_owned(),
        ),
        _ => (200, response),
    })
}

#[test]
fn credentials_are_those_that_the_keys_name() {
    let Some(dir) = folder(&["openssl"]) else {
        return;
    };
    let dir = dir.path();
    let mock = Mock::start(|_| None);
    let cloud = Mock::start(services);
    run(dir, RSA);
    run(dir, "mkdir .aws");
    write(
        dir,
        ".aws/credentials",
        "[base]\naws_access_key_id = base # c\naws_secret_access_key=hush\n",
    );
    let profiles = "[profile p]\nregion = far\nrole_arn = r\nsource_profile = base\n\
                    [profile loop]\nrole_arn = r\nsource_profile = back\n\
                    [profile back]\nrole_arn = r\nsource_profile = loop\n";
    write(dir, ".aws/config", profiles);
    write(dir, "pod", "hush-pod");
    let account = json!({
        "type": "service_account", "client_email": "a@b", "private_key": read(dir, "rsa.key"),
        "token_uri": format!("{}/google", cloud.url),
    });
    write(dir, "account.json", &account.to_string());
    let aws = |more| format!("sigv4: {{region: near, access_key: id, secret_key: hush, {more}}}");
    let azure = |kind, more: &str| {
        format!("azuread: {{cloud: AzureChina, {kind}: {{client_id: {UUID}, {more}}}}}")
    };
    let certificate = "tenant_id: c, certificate_path: rsa.pem, certificate_key_path: rsa.key, \
                       send_certificate_chain: true";
    let cases = [
        ("keys", aws("service_name: s"), "/near/s/aws4_request"),
        ("role", aws("role_arn: r, external_id: x"), "=id.rx/"),
        ("profile", "sigv4: {profile: p}".to_owned(), "=base.r/"),
        (
            "oauth",
            azure("oauth", "tenant_id: t, client_secret: hush-s"),
            "hush-s",
        ),
        (
            "workload",
            azure(
                "workload_identity",
                &format!("tenant_id: {UUID}, token_file_path: pod"),
            ),
            "hush-pod",
        ),
        ("certificate", azure("certificate", certificate), "hush-ey"),
        (
            "managed",
            azure("managed_identity", ""),
            "monitor.azure.cn%2F&client_id=0",
        ),
        (
            "google",
            "google_iam: {credentials_file: account.json}".to_owned(),
            "hush-ey",
        ),
    ];
    let mut setup = Setup {
        cloud: Some(cloud.address),
        ..Setup::default()
    };
    for (name, keys, _) in &cases {
        setup.endpoint(name, &mock.url, keys);
    }
    setup.endpoint("denied", &mock.url, &aws("role_arn: denied"));
    setup.endpoint("nowhere", &mock.url, "sigv4: {}");
    setup.endpoint("loop", &mock.url, "sigv4: {region: a, profile: loop}");
    let agent = setup.start(dir);
    for (name, _, expected) in cases {
        mock.gets(name, "authorization", expected);
    }
    mock.gets("role", "x-amz-security-token", "hush-session");
    mock.gets("profile", "authorization", "/far/aps/");
    let request = cloud.first("c/oauth2/v2.0/token");
    assert_eq!(
        field(&request, "scope"),
        Some("https%3A%2F%2Fmonitor.azure.cn%2F%2F.default")
    );
    let [head, claims] = verified(dir, field(&request, "client_assertion"), "sha256");
    assert!(head["x5t"].is_string() && head["x5c"][0].is_string() && claims["sub"] == UUID);
    let [_, claims] = verified(dir, field(&cloud.first("google"), "assertion"), "sha256");
    assert!(
        claims["iss"] == "a@b" && claims["sub"].is_null(),
        "{claims}"
    );
    agent.shows("denied", "AccessDenied: no");
    agent.shows("nowhere", "set `region`");
    agent.shows("loop", "in a circle");
    agent.finish();
}

#[test]
fn without_keys_credentials_are_those_of_the_environment_or_the_machine() {
    for (variables, expected) in [
        ("", ["=instance/", "api-version=2018-02-01", "hush-gce"]),
        (
            "AWS_ACCESS_KEY_ID=set AWS_SECRET_ACCESS_KEY=hush AZURE_CLIENT_ID=c AZURE_TENANT_ID=t \
             AZURE_CLIENT_SECRET=hush-s GOOGLE_APPLICATION_CREDENTIALS=user.json",
            ["=set/", "hush-s", "hush-refresh"],
        ),
        (
            "AWS_WEB_IDENTITY_TOKEN_FILE=pod AWS_ROLE_ARN=r AZURE_CLIENT_ID=c AZURE_TENANT_ID=t \
             AZURE_FEDERATED_TOKEN_FILE=pod",
            ["=hush-pod.r/", "hush-pod", "hush-gce"],
        ),
        (
            "AWS_CONTAINER_CREDENTIALS_FULL_URI=MOCK/container IDENTITY_ENDPOINT=MOCK/app \
             AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE=pod IDENTITY_HEADER=hush",
            ["=container/", "hush-app", "hush-gce"],
        ),
    ] {
        let Some(dir) = folder(&[]) else { return };
        let dir = dir.path();
        let mock = Mock::start(|_| None);
        let cloud = Mock::start(services);
        write(dir, "pod", "hush-pod");
        let user = json!({
            "type": "authorized_user", "client_id": "c", "client_secret": "hush",
            "refresh_token": "hush-refresh", "token_uri": format!("{}/google", cloud.url),
        });
        write(dir, "user.json", &user.to_string());
        let pairs = variables
            .split(' ')
            .chain(["AWS_REGION=near"])
            .filter_map(|pair| pair.split_once('='));
        let mut setup = Setup {
            variables: pairs
                .map(|(name, value)| (name, value.replace("MOCK", &cloud.url)))
                .collect(),
            cloud: Some(cloud.address),
            ..Setup::default()
        };
        setup.endpoint("aws", &mock.url, "sigv4: {}");
        setup.endpoint("azure", &mock.url, "azuread: {sdk: {}}");
        setup.endpoint("google", &mock.url, "google_iam: {}");
        let agent = setup.start(dir);
        for (name, expected) in ["aws", "azure", "google"].into_iter().zip(expected) {
            mock.gets(name, "authorization", expected);
        }
        agent.finish();
    }
}
