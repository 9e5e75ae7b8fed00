//! Tests of directories whose keys have an origin.

use std::fs;

use crate::{Cache, directories::names, scratch};

#[tokio::test]
async fn directory_with_origins_is_downloaded_completely_or_fails() {
    let directory = scratch("origins");
    let root = directory.display();
    let policies = format!(
        "all/m/* origin=file://{root}/outer/{{key}}\n\
         all/m/in/* origin=file://{root}/inner/{{key}}\n\
         all/m/own/* ttl=1h\n\
         all/web/* db=1 origin=http://127.0.0.1:1/{{key}}\n"
    );
    let users = "user default on nopass ~* +@all\nuser app on >pw ~all/* +@read\n";
    fs::write(directory.join("policies"), policies).unwrap();
    fs::write(directory.join("users"), users).unwrap();
    for name in ["outer", "inner"] {
        fs::create_dir(directory.join(name)).unwrap();
    }
    let cache = Cache::start(directory, &["--policy-file=policies", "--acl-file=users"]).await;
    for name in [
        "pw",
        "inner/a",
        "outer/cached",
        "outer/cold",
        "outer/gone",
        "outer/in/hidden",
    ] {
        cache.write(name, b"pw");
    }
    cache.set(&[("all/plain", "1"), ("all/m/own/b", "2")]).await;
    cache.succeeds("warm all/m/cached all/m/gone").await;
    assert_eq!(cache.keys("ls all/m/c --cached").await, ["all/m/cached"]);
    fs::remove_file(cache.directory.join("outer/gone")).unwrap();

    let stderr = cache
        .fails("get -r all/m copy --user app --password-file pw", 5)
        .await;
    assert!(stderr.contains("has an origin"), "{stderr}");
    let stderr = cache.fails("get -r all copy --db 1", 1).await;
    assert!(stderr.contains("has no listing"), "{stderr}");

    cache.succeeds("get -r all copy").await;
    assert_eq!(
        names(&cache.directory.join("copy")),
        ["m/cached", "m/cold", "m/in/a", "m/own/b", "plain"]
    );
    assert_eq!(
        cache.keys("ls all/m/").await,
        ["cached", "cold", "in/a", "own/b"].map(|name| format!("all/m/{name}"))
    );
    for line in ["ls all/ --db 1", "del all/m/cold", "del --prefix all/m/"] {
        let stderr = String::from_utf8(cache.run(line).await.stderr).unwrap();
        assert!(stderr.contains("has an origin: only"), "{line}: {stderr}");
    }
    assert_eq!(cache.read("outer/cold"), b"pw");
    let stderr = cache.fails("put all/m/cold pw", 5).await;
    assert!(stderr.contains("write=through"), "{stderr}");
}
