//! A store that roles with different credentials share.

use std::fs;
use std::path::PathBuf;

use serde_json::json;

use super::build::{Archive, ImageParts, index};
use super::registry::{Manners, Server};
use super::{Place, Wires, is_root, pull, reference, small};
use crate::{Error, RoleCredentials, Store};

/// A private registry with [`small`], and an open one that anybody can push to.
struct Registries {
    private: Server,
    open: Server,
    place: Place,
}

impl Registries {
    async fn start() -> Self {
        let (private, open) = (Server::start().await, Server::start().await);
        private.add("1", &small());
        private.behave(Manners { token: Some(Some("Basic YTpi")), ..Manners::default() });
        let mut place = Place::new(Wires::to(&private).also(&open.address.to_string(), &open));
        place.options.scoped = true;
        Self { private, open, place }
    }

    /// A file for the private registry, whose password is `b`.
    fn file(&self, password: &str) -> PathBuf {
        let path = self.place.dir.path().join(password);
        let entry = json!({ "username": "a", "password": password });
        fs::write(&path, json!({ "auths": { self.private.address.to_string(): entry } }).to_string())
            .unwrap();
        path
    }

    fn role(&self, store: &Store, role: &str, password: &str) -> Store {
        store.with_credentials(vec![RoleCredentials { role: role.to_owned(), file: self.file(password) }])
    }

    fn pinned(&self) -> String {
        self.private.name(&format!("a@{}", small().digest()))
    }

    /// Tries every way to the cached private image.
    async fn assert_refused(&self, store: &Store) {
        for name in [self.private.name("a:1"), self.pinned()] {
            let pulled = pull(store, &name).await;
            assert!(matches!(pulled, Err(Error::Denied { .. })), "{name}: {pulled:?}");
        }
        let direct = store.pull(&reference(&self.pinned()), small().digest(), |_| ()).await;
        assert!(matches!(direct, Err(Error::Denied { .. })), "{direct:?}");

        // Another registry has its manifest and configuration, an index for it, or an image with one of its layers.
        let mut borrowing = ImageParts::new(vec![small().layers.remove(0)]);
        borrowing.layers[0].bytes = Archive::new().bytes();
        self.open.add("borrowing", &borrowing);
        self.open.add_manifest("copy", small().manifest());
        self.open.add_blob(small().config_bytes());
        self.open.add_manifest("index", index(&[small().entry(None, None)]));
        let layout = self.place.dir.path().join("layout");
        borrowing.write(&layout);
        fs::write(layout.join("index.json"), index(&[borrowing.entry(None, None)])).unwrap();
        let names = ["a:borrowing", "a:copy", "a:index", &format!("a@{}", small().digest())]
            .map(|name| self.open.name(name));
        for name in names.into_iter().chain([format!("oci:{}", layout.display())]) {
            let pulled = pull(store, &name).await;
            assert!(
                matches!(pulled, Err(Error::NotFound { .. } | Error::Mismatch { .. })),
                "{name}: {pulled:?}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cached_image_is_only_for_roles_that_could_pull_it() {
    if !is_root("a_cached_image_is_only_for_roles_that_could_pull_it") {
        return;
    }
    let mut all = Registries::start().await;
    let store = all.place.open();
    let eng = all.role(&store, "eng", "b");
    pull(&eng, &all.private.name("a:1")).await.unwrap();
    all.assert_refused(&store).await;
    all.assert_refused(&all.role(&store, "ops", "wrong")).await;

    // Its own role cannot be tricked into publishing the image or its layers under another name.
    pull(&eng, &all.open.name("a:borrowing")).await.unwrap_err();
    pull(&eng, &all.open.name("a:copy")).await.unwrap();
    all.assert_refused(&store).await;

    // A role with access downloads nothing again.
    all.private.requests();
    pull(&all.role(&store, "web", "b"), &all.pinned()).await.unwrap();
    assert_eq!(all.private.blobs_asked(), 0);

    // The restriction is stored with the image, and so is the permission.
    drop((store, eng));
    all.place.options.scoped = false;
    let store = all.place.open();
    all.assert_refused(&store).await;
    for role in ["eng", "web"] {
        assert_eq!(all.role(&store, role, "b").at_hand(&reference(&all.pinned())), Some(small().digest()));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_image_pulled_with_a_secret_is_only_for_that_secret() {
    if !is_root("an_image_pulled_with_a_secret_is_only_for_that_secret") {
        return;
    }
    let mut all = Registries::start().await;
    all.place.options.scoped = false;
    let (right, wrong) = (fs::read(all.file("b")).unwrap(), fs::read(all.file("wrong")).unwrap());
    let store = all.place.open();
    pull(&store.with_secret("eng/registry", &right).unwrap(), &all.private.name("a:1")).await.unwrap();
    all.assert_refused(&store).await;
    all.assert_refused(&store.with_secret("ops/registry", &wrong).unwrap()).await;

    drop(store);
    let store = all.place.open();
    all.assert_refused(&store).await;
    let eng = store.with_secret("eng/registry", &right).unwrap();
    assert_eq!(eng.at_hand(&reference(&all.pinned())), Some(small().digest()));
}

#[tokio::test(flavor = "multi_thread")]
async fn images_follow_credentials_that_move_from_the_node_to_a_role() {
    if !is_root("images_follow_credentials_that_move_from_the_node_to_a_role") {
        return;
    }
    for scoped in [false, true] {
        let mut all = Registries::start().await;
        all.place.options.scoped = scoped;
        all.place.options.credentials = Some(all.file("b"));
        let store = all.place.open();
        // The node's credentials are for all roles, also for one that has another account there.
        pull(&all.role(&store, "ops", "wrong"), &all.private.name("a:1")).await.unwrap();
        pull(&store, &all.pinned()).await.unwrap();
        drop(store);
        // As version 0.2.0 wrote it.
        let path = all.place.path().join("images").join(small().digest().hex());
        let record = fs::read_to_string(&path).unwrap();
        assert!(record.contains(r#""public":false,"roles":[],"#), "{record}");
        fs::write(&path, record.replace(r#""public":false,"roles":[],"#, "")).unwrap();

        all.place.options.scoped = true;
        all.place.options.credentials = None;
        let store = all.place.open();
        all.assert_refused(&store).await;
        all.private.requests();
        pull(&all.role(&store, "eng", "b"), &all.pinned()).await.unwrap();
        assert_eq!(all.private.blobs_asked(), 0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn public_images_and_their_layers_are_shared() {
    if !is_root("public_images_and_their_layers_are_shared") {
        return;
    }
    let all = Registries::start().await;
    let base = ImageParts::new(vec![small().layers.remove(0)]);
    all.open.add("1", &base);
    let store = all.place.open();
    let eng = all.role(&store, "eng", "b");
    pull(&eng, &all.open.name("base:1")).await.unwrap();
    let pinned = reference(&all.open.name(&format!("base@{}", base.digest())));
    assert_eq!(store.at_hand(&pinned), Some(base.digest()));
    pull(&eng, &all.private.name("a:1")).await.unwrap();
    assert_eq!(
        all.private
            .requests()
            .iter()
            .filter(|line| line.contains("/blobs/") && line.contains("Bearer"))
            .count(),
        2
    );

    // Who has all of an image may use it.
    all.open.add("whole", &small());
    pull(&store, &all.open.name("other:whole")).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn during_an_outage_a_cached_tag_serves_only_its_own_role() {
    if !is_root("during_an_outage_a_cached_tag_serves_only_its_own_role") {
        return;
    }
    let all = Registries::start().await;
    let (store, name) = (all.place.open(), all.private.name("a:1"));
    let eng = all.role(&store, "eng", "b");
    pull(&eng, &name).await.unwrap();
    for (status, caller, is_served) in
        [(503, &eng, true), (503, &store, false), (403, &eng, false), (404, &eng, false)]
    {
        all.private.behave(Manners { status: Some((status, "no")), ..Manners::default() });
        let image = caller.pin_or_cached(&reference(&name)).await.ok().map(|(pinned, _)| pinned.image);
        assert_eq!(image, is_served.then(|| small().digest()), "{status}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn launches_leave_a_rate_limiting_registry_alone() {
    if !is_root("launches_leave_a_rate_limiting_registry_alone") {
        return;
    }
    let all = Registries::start().await;
    let (store, name) = (all.place.open(), all.private.name("a:1"));
    let eng = all.role(&store, "eng", "b");
    pull(&eng, &name).await.unwrap();
    all.private.behave(Manners { limited: Some((999, "3600")), ..Manners::default() });
    for (caller, is_served, asks) in
        [(&eng, true, true), (&eng, true, false), (&store, false, true), (&store, false, true)]
    {
        let pinned = caller.pin_for_launch(&reference(&name)).await;
        assert_eq!((pinned.is_ok(), !all.private.requests().is_empty()), (is_served, asks));
    }
}
