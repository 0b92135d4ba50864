//! Builds the host names of AWS services, for every partition and for FIPS.

/// The domains of the partitions outside `amazonaws.com`, by the start of their regions' names.
/// Source: botocore, `data/partitions.json`.
const DOMAINS: [(&str, &str); 6] = [
    ("cn-", "amazonaws.com.cn"),
    ("eusc-", "amazonaws.eu"),
    ("us-iso-", "c2s.ic.gov"),
    ("us-isob-", "sc2s.sgov.gov"),
    ("eu-isoe-", "cloud.adc-e.uk"),
    ("us-isof-", "csp.hci.ic.gov"),
];
/// The services whose standard endpoints in GovCloud are their FIPS endpoints.
const FIPS_IN_GOVCLOUD: [&str; 5] = ["ec2", "elasticache", "kafka", "rds", "sts"];

/// The host name of an AWS service in a region.
pub fn aws_host(service: &str, region: &str, is_fips: bool) -> String {
    let partition = DOMAINS.iter().find(|(start, _)| region.starts_with(start));
    let domain = partition.map_or("amazonaws.com", |(_, domain)| domain);
    let is_standard = region.starts_with("us-gov-") && FIPS_IN_GOVCLOUD.contains(&service);
    let fips = if is_fips && !is_standard { "-fips" } else { "" };
    format!("{service}{fips}.{region}.{domain}")
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_host_follows_the_region() {
        for (service, region, is_fips, host) in [
            ("sts", "eu-west-1", false, "sts.eu-west-1.amazonaws.com"),
            ("sts", "us-east-1", true, "sts-fips.us-east-1.amazonaws.com"),
            (
                "sts",
                "us-gov-west-1",
                true,
                "sts.us-gov-west-1.amazonaws.com",
            ),
            (
                "ecs",
                "us-gov-west-1",
                true,
                "ecs-fips.us-gov-west-1.amazonaws.com",
            ),
            (
                "sts",
                "cn-north-1",
                false,
                "sts.cn-north-1.amazonaws.com.cn",
            ),
            (
                "ec2",
                "eusc-de-east-1",
                false,
                "ec2.eusc-de-east-1.amazonaws.eu",
            ),
            (
                "rds",
                "us-iso-east-1",
                true,
                "rds-fips.us-iso-east-1.c2s.ic.gov",
            ),
            (
                "ec2",
                "us-isob-east-1",
                false,
                "ec2.us-isob-east-1.sc2s.sgov.gov",
            ),
            (
                "ec2",
                "eu-isoe-west-1",
                false,
                "ec2.eu-isoe-west-1.cloud.adc-e.uk",
            ),
            (
                "ec2",
                "us-isof-south-1",
                false,
                "ec2.us-isof-south-1.csp.hci.ic.gov",
            ),
        ] {
            assert_eq!(super::aws_host(service, region, is_fips), host);
        }
    }
}
