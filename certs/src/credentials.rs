//! The credentials of a node, host or user: its key, its certificate, and the CA it trusts.
//!
//! A cluster changes its CA when a node is removed, because that node keeps the CA key. Every node, host and user then trusts the
//! new CA and keeps its existing certificate: its registered key admits it, regardless of the issuer.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use rustls::RootCertStore;
use rustls::server::WebPkiClientVerifier;
use rustls_pki_types::{CertificateDer, UnixTime};
use zeroize::Zeroizing;

use crate::error::Error;
use crate::identity::Identity;
use crate::keys::KeyPair;
use crate::spki::SpkiHash;
use crate::validity::Validity;
use crate::{ca, files, pem, tls};

/// Checked on construction: the key belongs to the certificate, and the CA issued it. `Debug` shows no secret.
pub struct Credentials {
    identity: Identity,
    spki: SpkiHash,
    /// The trusted CA. Any peer that this CA certifies as a node is trusted.
    ca: CertificateDer<'static>,
    /// The certificate's issuer: the same CA, or an earlier one.
    issuer: CertificateDer<'static>,
    certificate: CertificateDer<'static>,
    key: KeyPair,
    /// For a node: the same key, certified by the earlier CAs, newest first.
    former: Vec<Self>,
}

impl Credentials {
    /// Builds credentials from DER. The CA is both the certificate's issuer and the trusted CA.
    ///
    /// # Errors
    /// [`Error::KeyMismatch`], [`Error::ForeignCertificate`], or a parse error.
    pub fn new(ca_der: &[u8], certificate_der: &[u8], key: KeyPair) -> Result<Self, Error> {
        let issuer = CertificateDer::from(ca_der.to_vec());
        let certificate = CertificateDer::from(certificate_der.to_vec());
        let identity = Identity::from_certificate(&certificate)?;
        let spki = SpkiHash::of_certificate(&certificate)?;
        if spki != key.public().hash() {
            return Err(Error::KeyMismatch { identity: identity.to_string() });
        }
        let (ca, former) = (issuer.clone(), Vec::new());
        let credentials = Self { identity, spki, ca, issuer, certificate, key, former };
        credentials.check_chain()?;
        Ok(credentials)
    }

    /// Builds credentials from PEM, as the command line stores them. `ca` has the format of [`Credentials::ca_pem`].
    ///
    /// # Errors
    /// As [`Credentials::new`].
    pub fn from_pem(ca: &str, certificate: &str, key: &str) -> Result<Self, Error> {
        let [issuer, ca] = pem::first_and_last(ca)?;
        let own = Self::new(&issuer, &pem::parse_certificate(certificate)?, KeyPair::from_pem(key)?)?;
        Ok(Self { ca: ca::root(&ca)?, ..own })
    }

    /// The same credentials, trusting this CA from now on.
    ///
    /// # Errors
    /// [`Error::Malformed`] when it is not a CA certificate.
    pub fn with_trusted_ca(&self, ca_der: &[u8]) -> Result<Self, Error> {
        Ok(Self { ca: ca::root(ca_der)?, ..Self::new(&self.issuer, &self.certificate, self.key.copy()?)? })
    }

    /// The same credentials with another certificate for the same key. The trusted CA is unchanged, regardless of the issuer.
    ///
    /// # Errors
    /// As [`Credentials::new`].
    pub fn with_certificate(&self, issuer_der: &[u8], certificate_der: &[u8]) -> Result<Self, Error> {
        Ok(Self { ca: self.ca.clone(), ..Self::new(issuer_der, certificate_der, self.key.copy()?)? })
    }

    /// Extends a node's credentials for peers that know an earlier CA. `former`: credentials issued by those CAs, newest first.
    #[must_use]
    pub fn with_former(self, former: Vec<Self>) -> Self {
        Self { former, ..self }
    }

    /// Loads credentials from `DIR/ca.crt`, `DIR/NAME.crt` and `DIR/NAME.key`.
    ///
    /// # Errors
    /// As [`Credentials::new`], or a read error; [`Error::Exposed`] for a key that others can read.
    pub fn load(dir: &Path, name: &str) -> Result<Self, Error> {
        let ca_file = dir.join("ca.crt");
        let cas = files::read_text(&ca_file, files::FILE_BYTES_MAX)?;
        let [issuer, ca] = pem::first_and_last(&cas).map_err(|error| error.in_file(&ca_file))?;
        let certificate = files::read_certificate(&dir.join(format!("{name}.crt")))?;
        let key_file = dir.join(format!("{name}.key"));
        let key = files::read_private_text(&key_file)?;
        let key = KeyPair::from_pem(&key).map_err(|error| error.in_file(&key_file))?;
        Ok(Self { ca: ca::root(&ca)?, ..Self::new(&issuer, &certificate, key)? })
    }

    /// Writes the files of [`Credentials::load`]; the directory gets mode 0700. The certificate is written last, so if it exists,
    /// the other files do too.
    pub fn save(&self, dir: &Path, name: &str) -> Result<(), Error> {
        files::create_private_dir(dir)?;
        files::write_private(&dir.join(format!("{name}.key")), self.key.to_pem().as_bytes())?;
        files::write_public(&dir.join("ca.crt"), self.ca_pem().as_bytes())?;
        files::write_public(&dir.join(format!("{name}.crt")), self.certificate_pem().as_bytes())
    }

    #[must_use]
    pub const fn identity(&self) -> &Identity {
        &self.identity
    }

    /// The cluster of [`Credentials::identity`].
    #[must_use]
    pub fn cluster(&self) -> &str {
        self.identity.cluster()
    }

    /// The hash of the public key (its SubjectPublicKeyInfo), under which the cluster registers the key.
    #[must_use]
    pub const fn spki(&self) -> SpkiHash {
        self.spki
    }

    #[must_use]
    pub const fn key(&self) -> &KeyPair {
        &self.key
    }

    /// The CA that the holder trusts.
    #[must_use]
    pub const fn ca_der(&self) -> &CertificateDer<'static> {
        &self.ca
    }

    /// The CA that issued the certificate.
    #[must_use]
    pub const fn issuer_der(&self) -> &CertificateDer<'static> {
        &self.issuer
    }

    /// Every CA that certifies this key, the newest first.
    pub fn cas(&self) -> impl Iterator<Item = &CertificateDer<'static>> {
        std::iter::once(&self.ca).chain(self.former.iter().map(|former| &former.ca))
    }

    /// These credentials, followed by those from earlier CAs, in the order of [`Credentials::cas`].
    pub(crate) fn certified(&self) -> impl Iterator<Item = &Self> {
        std::iter::once(self).chain(&self.former)
    }

    #[must_use]
    pub const fn certificate_der(&self) -> &CertificateDer<'static> {
        &self.certificate
    }

    /// The issuer, followed by the trusted CA if that is a different one.
    #[must_use]
    pub fn ca_pem(&self) -> String {
        let issuer = pem::certificate(&self.issuer);
        if self.ca == self.issuer { issuer } else { issuer + &pem::certificate(&self.ca) }
    }

    #[must_use]
    pub fn certificate_pem(&self) -> String {
        pem::certificate(&self.certificate)
    }

    /// The private key, as PEM.
    #[must_use]
    pub fn key_pem(&self) -> Zeroizing<String> {
        self.key.to_pem()
    }

    /// The hash of the trusted CA's public key. Join tokens carry it, so that a joining machine can recognise the cluster.
    ///
    /// # Errors
    /// [`Error::Malformed`], which cannot occur for credentials that passed the checks of [`Credentials::new`].
    pub fn pin(&self) -> Result<SpkiHash, Error> {
        SpkiHash::of_certificate(&self.ca)
    }

    /// The period written in the certificate.
    ///
    /// # Errors
    /// [`Error::Malformed`], which cannot occur for credentials that passed the checks of [`Credentials::new`].
    pub fn validity(&self) -> Result<Validity, Error> {
        Validity::of_certificate(&self.certificate)
    }

    /// The CAs of [`Credentials::cas`], as trust anchors for rustls.
    pub(crate) fn roots(&self) -> Result<Arc<RootCertStore>, Error> {
        root_store(self.cas())
    }

    /// Checks that the issuer signed the certificate. It uses a time within the validity period, so that expired credentials
    /// still load.
    fn check_chain(&self) -> Result<(), Error> {
        let at = self.validity()?.nearest(UnixTime::since_unix_epoch(std::time::Duration::ZERO));
        let issuer = root_store(std::iter::once(&self.issuer))?;
        WebPkiClientVerifier::builder_with_provider(issuer, tls::provider())
            .build()?
            .verify_client_cert(&self.certificate, &[], at)
            .map(|_| ())
            .map_err(|_| Error::ForeignCertificate { identity: self.identity.to_string() })
    }
}

fn root_store<'a>(
    cas: impl Iterator<Item = &'a CertificateDer<'static>>,
) -> Result<Arc<RootCertStore>, Error> {
    let mut roots = RootCertStore::empty();
    for ca in cas {
        roots.add(ca.clone())?;
    }
    Ok(Arc::new(roots))
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials")
            .field("identity", &format_args!("{}", self.identity))
            .field("spki", &self.spki)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;
    use crate::ca::Ca;

    const CLUSTER: &str = "0123456789abcdef";
    const NOW: u64 = 1_800_000_000;

    fn key_and_certificate(ca: &Ca) -> (KeyPair, CertificateDer<'static>) {
        let key = KeyPair::generate().unwrap();
        let certificate = certificate_for(ca, &key);
        (key, certificate)
    }

    fn certificate_for(ca: &Ca, key: &KeyPair) -> CertificateDer<'static> {
        let identity = Identity::User { cluster: CLUSTER.into(), name: "alice".into() };
        ca.issue(&key.public(), &identity, &[], Validity::for_identity(&identity, NOW)).unwrap()
    }

    #[test]
    fn files_round_trip_with_a_private_key() {
        let ca = Ca::generate(CLUSTER, NOW).unwrap();
        let (key, certificate) = key_and_certificate(&ca);
        let credentials = Credentials::new(ca.certificate_der(), &certificate, key).unwrap();
        let dir = tempfile::tempdir().unwrap();
        let pki = dir.path().join("pki");
        credentials.save(&pki, "host").unwrap();
        let mode = |path: &Path| std::fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!((mode(&pki), mode(&pki.join("host.key"))), (0o700, 0o600));
        let again = Credentials::load(&pki, "host").unwrap();
        assert_eq!((again.spki(), again.identity()), (credentials.spki(), credentials.identity()));
        assert_eq!(again.pin().unwrap(), ca.pin());
        std::fs::set_permissions(pki.join("host.key"), std::fs::Permissions::from_mode(0o640)).unwrap();
        assert!(matches!(Credentials::load(&pki, "host"), Err(Error::Exposed { mode: 0o640, .. })));
    }

    #[test]
    fn trusting_a_new_ca_keeps_the_certificate() {
        let (first, second) = (Ca::generate(CLUSTER, NOW).unwrap(), Ca::generate(CLUSTER, NOW).unwrap());
        let (key, certificate) = key_and_certificate(&first);
        let before = Credentials::new(first.certificate_der(), &certificate, key).unwrap();
        let after = before.with_trusted_ca(second.certificate_der()).unwrap();
        assert_eq!(after.pin().unwrap(), second.pin());
        assert_eq!((after.certificate_der(), after.spki()), (before.certificate_der(), before.spki()));
        let dir = tempfile::tempdir().unwrap();
        after.save(dir.path(), "host").unwrap();
        let read = Credentials::load(dir.path(), "host").unwrap();
        assert_eq!((read.ca_der(), read.issuer_der()), (after.ca_der(), after.issuer_der()));
        // The issuer is the first certificate of the file.
        assert_eq!(files::read_certificate(&dir.path().join("ca.crt")).unwrap(), *first.certificate_der());
        let certificate = certificate_for(&first, after.key());
        let renewed = after.with_certificate(first.certificate_der(), &certificate).unwrap();
        assert_eq!((renewed.ca_der(), renewed.certificate_der()), (after.ca_der(), &certificate));
        assert!(after.with_trusted_ca(&certificate).is_err(), "a user's certificate is not a CA certificate");
    }

    #[test]
    fn parts_that_do_not_belong_together_are_refused() {
        let (ours, other) = (Ca::generate(CLUSTER, NOW).unwrap(), Ca::generate(CLUSTER, NOW).unwrap());
        let (key, certificate) = key_and_certificate(&ours);
        let other_key = KeyPair::generate().unwrap();
        assert!(matches!(
            Credentials::new(ours.certificate_der(), &certificate, other_key),
            Err(Error::KeyMismatch { .. })
        ));
        assert!(matches!(
            Credentials::new(other.certificate_der(), &certificate, key),
            Err(Error::ForeignCertificate { .. })
        ));
    }

    #[test]
    fn debug_shows_no_secret() {
        let ca = Ca::generate(CLUSTER, NOW).unwrap();
        let (key, certificate) = key_and_certificate(&ca);
        let credentials = Credentials::new(ca.certificate_der(), &certificate, key).unwrap();
        let secret = data_encoding::HEXLOWER.encode(credentials.key().pkcs8_der());
        let shown = format!("{credentials:?}");
        assert!(shown.contains("spiffe://0123456789abcdef/user/alice"), "{shown}");
        assert!(!shown.contains(&secret) && shown.len() < 200, "{shown}");
    }
}
