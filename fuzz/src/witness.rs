//! A target that sends requests to a running witness.

use crate::RUNTIME;
use hmac::{Hmac, KeyInit, Mac};
use rt::Env;
use sha2::Sha256;
use std::sync::LazyLock;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// Its environment, its token, and its directory.
static WITNESS: LazyLock<(Env, String, tempfile::TempDir)> = LazyLock::new(|| {
    let dir = tempfile::tempdir().expect("a temporary folder");
    let _entered = RUNTIME.enter();
    let (env, path) = (crate::env(), dir.path().to_owned());
    let own = env.clone();
    RUNTIME.spawn(async move {
        let Err(why) = site::witness::run(&own, &path, ADDRESS, None).await;
        panic!("the witness has ended: {why}");
    });
    while RUNTIME.block_on(env.net.connect(ADDRESS)).is_err() {
        RUNTIME.block_on(env.clock.sleep(Duration::from_millis(10)));
    }
    let token = std::fs::read_to_string(dir.path().join("token")).expect("it has a token");
    (env, token.trim().to_owned(), dir)
});
const ADDRESS: &str = "127.0.0.1:1";

/// The input is sent as it is, and then as the JSON of a caller that has the token.
pub fn witness(input: &[u8]) -> bool {
    let (env, token, _) = &*WITNESS;
    let call = async |has_token: bool| {
        let mut stream = env.net.connect(ADDRESS).await?;
        let (mut greeting, nonce) = ([0; 20], [0; 16]);
        stream.read_exact(&mut greeting).await?;
        if has_token {
            let mut mac = Hmac::<Sha256>::new_from_slice(token.as_bytes()).expect("any key");
            mac.update(&[&greeting[4..], &nonce, &[1], input].concat());
            let (length, tag) = (
                (input.len() as u16).to_be_bytes(),
                mac.finalize().into_bytes(),
            );
            stream
                .write_all(&[&nonce[..], &length, &tag].concat())
                .await?;
        }
        stream.write_all(input).await?;
        stream.shutdown().await?;
        let mut answer = Vec::new();
        stream.read_to_end(&mut answer).await?;
        std::io::Result::Ok(
            answer
                .get(34..)
                .is_some_and(|json| json.starts_with(b"{\"Ok\"")),
        )
    };
    let [without, with] =
        [false, true].map(|has_key| RUNTIME.block_on(call(has_key)).unwrap_or(false));
    assert!(!without, "a caller without the token is refused");
    with
}
