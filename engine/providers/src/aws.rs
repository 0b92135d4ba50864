//! `aws_sd_configs`: runs the kind of AWS discovery that `role` selects.

use crate::aws_api::{self, CLUSTERS, Service};
use crate::{ec2, ecs, elasticache, lightsail, msk, rds};
use ringscrape_discovery::prelude::*;

pub(crate) static KIND: Kind = Kind {
    schema: Schema {
        name: "aws",
        about: "Any of the AWS kinds, with the targets and labels of that kind.",
        keys: &[
            &[key("role", Type::Choice(ROLES), REQUIRED).doc("The AWS service.")],
            aws_api::KEYS,
            &[FILTERS, CLUSTERS],
        ],
        http: Http::All,
        check: aws_api::check,
    },
    metrics: &[],
    run: |source| Box::pin(aws_api::run(source.clone(), service(source.text("role")))),
};

const ROLES: &[&str] = &["ec2", "ecs", "elasticache", "lightsail", "msk", "rds"];

fn service(role: &str) -> &'static Service {
    match role {
        "ecs" => &ecs::SERVICE,
        "elasticache" => &elasticache::SERVICE,
        "lightsail" => &lightsail::SERVICE,
        "msk" => &msk::SERVICE,
        "rds" => &rds::SERVICE,
        _ => &ec2::SERVICE,
    }
}
