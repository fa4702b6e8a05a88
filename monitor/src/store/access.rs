//! The authority and the tokens. Only hashes of tokens are stored.

use super::{FIRST_FORMATION, RecordStore, StoreEntry, StoreError, damaged, limited};
use crate::clock;
use crate::https::HttpsUse;
use net::TlsError;
use net::authority::StoredAuthority;
use net::secrets::{HashedToken, MonitorSecrets};
use shared::Timestamp;
use shared::api::TokenRole;
use shared::ids::FormationId;
use sqlx::PgConnection;

/// A token as it is stored.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct StoredToken {
    /// Its id.
    pub id: String,
    /// The formation that keepers may join with it; `None` for operators.
    pub formation: Option<FormationId>,
    /// What its holder may do.
    pub role: TokenRole,
    /// SHA-256 of the token.
    pub hash: Vec<u8>,
    /// When it was created.
    pub created_at: Timestamp,
    /// Who created it.
    pub created_by: Option<String>,
    /// When it expires.
    pub expires_at: Option<Timestamp>,
    /// When it was last used.
    pub last_used_at: Option<Timestamp>,
    /// When it was revoked.
    pub revoked_at: Option<Timestamp>,
}

impl From<TlsError> for StoreError {
    fn from(error: TlsError) -> Self {
        damaged("the monitor's CA", &error)
    }
}

#[derive(sqlx::FromRow)]
struct TokenRow {
    id: String,
    formation: Option<String>,
    role: String,
    token_hash: Vec<u8>,
    created_at: Timestamp,
    created_by: Option<String>,
    expires_at: Option<Timestamp>,
    last_used_at: Option<Timestamp>,
    revoked_at: Option<Timestamp>,
}

impl TryFrom<TokenRow> for StoredToken {
    type Error = StoreError;

    fn try_from(row: TokenRow) -> Result<Self, StoreError> {
        let what = format!("token {}", row.id);
        let formation = row.formation.map(|name| name.parse()).transpose();
        Ok(Self {
            formation: formation.map_err(|error| damaged(&what, &error))?,
            role: row.role.parse().map_err(|error| damaged(&what, &error))?,
            id: row.id,
            hash: row.token_hash,
            created_at: row.created_at,
            created_by: row.created_by,
            expires_at: row.expires_at,
            last_used_at: row.last_used_at,
            revoked_at: row.revoked_at,
        })
    }
}

impl RecordStore {
    /// The present authority, and the one that it replaces. The first is created if there is none.
    pub async fn authorities(
        &self,
    ) -> Result<(StoredAuthority, Option<StoredAuthority>), StoreError> {
        let stored: Vec<(String, String)> = limited(async {
            Ok(sqlx::query_as(
                "SELECT certificate, private_key FROM authority ORDER BY id DESC LIMIT 2",
            )
            .fetch_all(self.pool())
            .await?)
        })
        .await?;
        let authority = |(certificate, private_key)| StoredAuthority { certificate, private_key };
        let mut stored = stored.into_iter().map(authority);
        match stored.next() {
            Some(newest) => Ok((newest, stored.next())),
            None => Ok((self.add_authority().await?, None)),
        }
    }

    /// Creates an authority, which replaces the present one.
    pub async fn add_authority(&self) -> Result<StoredAuthority, StoreError> {
        let created = StoredAuthority::create()?;
        let authority = created.clone();
        self.apply(&StoreEntry::AuthorityCreated { authority, at: clock::wall() }).await?;
        Ok(created)
    }

    /// How far the monitor has moved to HTTPS; `None` if that was never decided.
    pub async fn https_use(&self) -> Result<Option<HttpsUse>, StoreError> {
        let stored: Option<String> = limited(async {
            let query = sqlx::query_scalar("SELECT present FROM https_use");
            Ok(query.fetch_optional(self.pool()).await?)
        })
        .await?;
        let parsed = stored.map(|name| {
            HttpsUse::parse(&name).ok_or_else(|| damaged("the use of HTTPS", &format!("'{name}'")))
        });
        parsed.transpose()
    }

    /// Stores how far the monitor has moved to HTTPS.
    pub async fn set_https_use(&self, present: HttpsUse) -> Result<(), StoreError> {
        self.apply(&StoreEntry::HttpsUse { present, at: clock::wall() }).await.map(drop)
    }

    /// All tokens, also revoked ones.
    pub async fn access_tokens(&self) -> Result<Vec<StoredToken>, StoreError> {
        let rows: Vec<TokenRow> = limited(async {
            Ok(sqlx::query_as("SELECT * FROM access_token ORDER BY created_at, id")
                .fetch_all(self.pool())
                .await?)
        })
        .await?;
        rows.into_iter().map(TryInto::try_into).collect()
    }
}

/// Replaces the authority, and adds the tokens.
pub(super) async fn begin_with(
    sql: &mut PgConnection,
    secrets: &MonitorSecrets,
) -> Result<(), StoreError> {
    let now = clock::wall();
    sqlx::query("DELETE FROM authority").execute(&mut *sql).await?;
    add_authority(sql, &secrets.authority, now).await?;
    for (role, HashedToken { id, sha256 }) in [
        (TokenRole::Monitor, (&secrets.monitor_token).into()),
        (TokenRole::Join, secrets.join_token.clone()),
        (TokenRole::Admin, secrets.admin_token.clone()),
    ] {
        sqlx::query("DELETE FROM access_token WHERE id = $1").bind(&id).execute(&mut *sql).await?;
        let token = StoredToken {
            id,
            formation: if role == TokenRole::Join { FIRST_FORMATION.parse().ok() } else { None },
            role,
            hash: sha256,
            created_at: now,
            created_by: Some("--secrets".to_owned()),
            expires_at: None,
            last_used_at: None,
            revoked_at: None,
        };
        add_token(sql, &token).await?;
    }
    Ok(())
}

/// The id does not come from the column's sequence, which a failed transaction advances too.
pub(super) async fn add_authority(
    sql: &mut PgConnection,
    authority: &StoredAuthority,
    at: Timestamp,
) -> Result<(), StoreError> {
    sqlx::query(
        "INSERT INTO authority (id, certificate, private_key, created_at) OVERRIDING SYSTEM VALUE
         SELECT coalesce(max(id), 0) + 1, $1, $2, $3 FROM authority",
    )
    .bind(&authority.certificate)
    .bind(&authority.private_key)
    .bind(at)
    .execute(sql)
    .await?;
    Ok(())
}

pub(super) async fn remove_former_authorities(sql: &mut PgConnection) -> Result<(), StoreError> {
    let query = sqlx::query("DELETE FROM authority WHERE id < (SELECT max(id) FROM authority)");
    query.execute(sql).await?;
    Ok(())
}

pub(super) async fn set_https_use(
    sql: &mut PgConnection,
    present: HttpsUse,
    at: Timestamp,
) -> Result<(), StoreError> {
    sqlx::query("DELETE FROM https_use").execute(&mut *sql).await?;
    let query = sqlx::query("INSERT INTO https_use (present, set_at) VALUES ($1, $2)");
    query.bind(present.as_str()).bind(at).execute(sql).await?;
    Ok(())
}

pub(super) async fn add_token(
    sql: &mut PgConnection,
    token: &StoredToken,
) -> Result<(), StoreError> {
    sqlx::query(
        "INSERT INTO access_token (id, formation, role, token_hash, created_at, created_by, expires_at, revoked_at)
         VALUES ($1, $2, $3, $4, $5, $6, $7, $8)",
    )
    .bind(&token.id)
    .bind(token.formation.as_ref().map(FormationId::as_str))
    .bind(token.role.as_str())
    .bind(&token.hash)
    .bind(token.created_at)
    .bind(&token.created_by)
    .bind(token.expires_at)
    .bind(token.revoked_at)
    .execute(sql)
    .await?;
    Ok(())
}

pub(super) async fn revoke_token(
    sql: &mut PgConnection,
    id: &str,
    at: Timestamp,
) -> Result<(), StoreError> {
    let query = sqlx::query("UPDATE access_token SET revoked_at = $2 WHERE id = $1");
    query.bind(id).bind(at).execute(sql).await?;
    Ok(())
}

pub(super) async fn record_token_use(
    sql: &mut PgConnection,
    id: &str,
    at: Timestamp,
) -> Result<(), StoreError> {
    let query = sqlx::query("UPDATE access_token SET last_used_at = $2 WHERE id = $1");
    query.bind(id).bind(at).execute(sql).await?;
    Ok(())
}
