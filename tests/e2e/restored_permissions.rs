//! Tests that a restore gives the users their permissions back.

use crate::access::{ADMIN_PASSWORD, no_extra_arguments, start_with_auth};
use crate::harness::{Cluster, run};
use anyhow::{Context, Result, ensure};
use quorate_client::{Client, v1};
use serde_json::{Value, json};

/// A node with the virtual hosts `shop` and `mail`, and a backup.
struct Shop {
    cluster: Cluster,
    admin: Client,
}

impl Shop {
    /// `app` has a permission and a topic permission in `shop`, and a permission in `mail`. `audit` has a permission in `shop`.
    async fn back_up(selection: &str) -> Result<Self> {
        let cluster = start_with_auth(1, no_extra_arguments).await?;
        let shop = Self { admin: cluster.client(0)?, cluster };

        shop.import(json!({
            "vhosts": [{ "name": "shop" }, { "name": "mail" }],
            "users": [{ "name": "app", "password": "password-of-app" }, { "name": "audit", "password": "password-of-audit" }],
            "permissions": [permission("app", "shop", ".*"), permission("app", "mail", ".*"), permission("audit", "shop", "^log")],
            "topic_permissions": [topic_permission("^eu")],
        }))
        .await?;

        shop.command("admin", &["backup", selection]).await?;
        Ok(shop)
    }

    async fn import(&self, file: Value) -> Result<()> {
        let request = v1::ImportDefinitionsRequest { file: file.to_string().into(), ..Default::default() };
        let report = self.admin.import_definitions(request).await?;

        ensure!(report.objects.iter().all(|object| object.action != "skip"), "{report:?}");
        Ok(())
    }

    async fn delete(&self, vhost: &str) -> Result<()> {
        Ok(self.admin.vhost(vhost).delete_vhost_with_contents().await?)
    }

    /// The permissions and the topic permissions of the cluster.
    async fn permissions(&self) -> Result<[Value; 2]> {
        let file: Value = serde_json::from_slice(&self.admin.export_definitions(Default::default()).await?)?;
        Ok([file["permissions"].clone(), file["topic_permissions"].clone()])
    }

    /// Runs a command on the backup file. `user` must have the password of `admin`.
    async fn command(&self, user: &str, arguments: &[&str]) -> Result<Value> {
        let directory = self.cluster.directory()?.display();
        let options = [
            format!("--file={directory}/backup"),
            format!("--nodes={}", self.cluster.nodes[0].address()),
            format!("--user={user}"),
            format!("--password-file={directory}/admin.txt"),
            "--output=json".to_owned(),
        ];

        let output = run(&[arguments, &options.each_ref().map(String::as_str)].concat()).await?;
        ensure!(output.code == Some(0), "{output:?}");
        Ok(serde_json::from_str(&output.stdout)?)
    }

    /// Returns the lines of the report, such as `create permission shop app`.
    async fn restore(&self, user: &str, arguments: &[&str]) -> Result<Vec<String>> {
        let report = self.command(user, &[&["restore"], arguments].concat()).await?;
        let objects = report["objects"].as_array().context("the report has no objects")?;

        let lines = objects.iter().map(|object| {
            ["action", "kind", "virtual_host", "name"]
                .map(|key| object[key].as_str().unwrap_or_default())
                .join(" ")
        });
        Ok(lines.collect())
    }
}

fn permission(user: &str, vhost: &str, names: &str) -> Value {
    json!({ "user": user, "vhost": vhost, "configure": names, "write": names, "read": names })
}

fn topic_permission(keys: &str) -> Value {
    json!({ "user": "app", "vhost": "shop", "exchange": "orders", "write": keys, "read": keys })
}

/// The lines of the report if all permissions for `shop` have the same fate.
fn all_of_shop(action: &str) -> [String; 3] {
    ["permission shop app", "permission shop audit", "topic permission shop app on orders"]
        .map(|line| format!("{action} {line}"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_kind_of_restore_gives_the_permissions_back_once() -> Result<()> {
    for (selection, arguments) in [("--all", &["shop"][..]), ("--all", &[]), ("shop", &[])] {
        let shop = Shop::back_up(selection).await?;
        let before = shop.permissions().await?;
        shop.delete("shop").await?;
        ensure!(shop.permissions().await? == [json!([permission("app", "mail", ".*")]), json!([])]);

        let report = shop.restore("admin", arguments).await?;
        ensure!(report == all_of_shop("create"), "{selection} {arguments:?}: {report:?}");
        ensure!(shop.permissions().await? == before);

        let repeated = shop.restore("admin", arguments).await?;
        ensure!(repeated.is_empty() && shop.permissions().await? == before, "{repeated:?}");
        shop.cluster.finish().await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_skips_deleted_users_and_renamed_virtual_hosts() -> Result<()> {
    let shop = Shop::back_up("--all").await?;
    shop.delete("shop").await?;
    shop.delete("mail").await?;

    let renamed = shop.restore("admin", &["shop=mail"]).await?;
    ensure!(renamed == all_of_shop("skip"), "{renamed:?}");
    ensure!(shop.permissions().await? == [json!([]), json!([])]);

    shop.admin.delete_user("audit").await?;
    let report = shop.restore("admin", &["shop"]).await?;
    let expected = [
        "create permission shop app",
        "create topic permission shop app on orders",
        "skip permission shop audit",
    ];
    ensure!(report == expected, "{report:?}");
    ensure!(shop.permissions().await?[0] == json!([permission("app", "shop", ".*")]));
    ensure!(shop.admin.user("audit").await?.is_none());
    shop.cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_changes_no_existing_permission() -> Result<()> {
    let shop = Shop::back_up("shop").await?;
    let vhosts = json!([{ "name": "shop" }]);

    shop.delete("shop").await?;
    let narrower = [permission("app", "shop", "^orders"), permission("audit", "shop", "")];
    shop.import(json!({ "vhosts": vhosts, "permissions": narrower })).await?;
    let before = shop.permissions().await?;

    let report = shop.restore("admin", &[]).await?;
    ensure!(report == all_of_shop("skip") && shop.permissions().await? == before, "{report:?}");

    shop.delete("shop").await?;
    shop.import(json!({ "vhosts": vhosts, "topic_permissions": [topic_permission("^us")] })).await?;

    let report = shop.restore("admin", &[]).await?;
    let expected = [
        "create permission shop app",
        "create permission shop audit",
        "skip topic permission shop app on orders",
    ];
    ensure!(report == expected, "{report:?}");
    ensure!(shop.permissions().await?[1] == json!([topic_permission("^us")]));
    shop.cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn administrator_of_one_virtual_host_restores_it_but_grants_nothing() -> Result<()> {
    let shop = Shop::back_up("shop").await?;
    let grant = v1::Grant {
        permissions: vec!["administer".to_owned()],
        vhost: "shop".to_owned(),
        name_filter: "#".to_owned(),
        name_regex: None,
    };
    shop.admin.put_role("keeper", vec![grant]).await?;
    shop.admin.create_user("keeper", Some(ADMIN_PASSWORD), &["keeper".to_owned()]).await?;
    shop.delete("shop").await?;
    let before = shop.permissions().await?;

    let report = shop.restore("keeper", &[]).await?;

    ensure!(report == all_of_shop("skip") && shop.permissions().await? == before, "{report:?}");
    ensure!(shop.admin.vhosts().await?.iter().any(|vhost| vhost.name == "shop"));
    shop.cluster.finish().await
}
