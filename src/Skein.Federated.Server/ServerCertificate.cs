using System.Net;
using System.Security.Cryptography;
using System.Security.Cryptography.X509Certificates;
using System.Text;
using Skein.Federated.Devices.Client;

namespace Skein.Federated.Server;

/// <summary>The certificate that devices know their coordinator by.</summary>
/// <remarks>
/// An operator's own certificate may have an RSA or ECDSA key. After it is renewed, only devices that pin <c>server.crt</c> need a new
/// copy.
/// </remarks>
internal static class ServerCertificate
{
    /// <summary>The file that devices are given.</summary>
    public const string File = "server.crt";

    /// <summary>The name of the certificate and its key in the state.</summary>
    public const string Name = "identity.pem";

    private const string ServerAuthentication = "1.3.6.1.5.5.7.3.1";

    // Devices compare the certificate itself: to replace it means to visit them all.
    private static readonly TimeSpan Lifetime = TimeSpan.FromDays(3650);

    /// <summary>Returns the coordinator's own, which is made the first time.</summary>
    public static async Task<X509Certificate2> LoadAsync(CoordinatorStore store, IPAddress address)
    {
        try
        {
            byte[] identity = await store.ReadAsync(Name).ConfigureAwait(false)
                ?? await store.AddAsync(Name, Create(address)).ConfigureAwait(false);
            string text = Encoding.ASCII.GetString(identity);
            return WithKey(text, text);
        }
        catch (CryptographicException error)
        {
            throw new FederatedException(
                $"the coordinator's TLS key, {Name}, cannot be created or loaded ({error.Message}): it must be undamaged, and the system "
                + "must support ECDSA keys, which Wine does not", error);
        }
    }

    /// <summary>Returns the operator's certificate with its key, and then its intermediate certificates; null if there is none.</summary>
    /// <exception cref="FederatedException">A file is unreadable, or devices would not accept the certificate.</exception>
    public static X509Certificate2Collection? ReadIssued(FederatedServerOptions options)
    {
        if (options.Certificate is not { } path)
        {
            return options.CertificateKey is null ? null : throw new FederatedException("--certificate-key requires --certificate");
        }

        X509Certificate2Collection chain = CoordinatorTrust.Read(path, "certificate");
        using X509Certificate2 first = chain[0];
        DateTimeOffset now = TimeProvider.System.GetUtcNow(), from = first.NotBefore, until = first.NotAfter;
        if (now < from || now > until)
        {
            throw new FederatedException($"the certificate {path} is valid only from {from:u} to {until:u}: renew it");
        }

        if (first.Extensions.OfType<X509EnhancedKeyUsageExtension>().Any(static use => use.EnhancedKeyUsages[ServerAuthentication] is null))
        {
            throw new FederatedException($"the certificate {path} is not for servers: request one for server authentication");
        }

        string key = options.CertificateKey ?? path;
        try
        {
            chain[0] = WithKey(first.ExportCertificatePem(), CoordinatorChannel.ReadFile(key, "certificate's key"));
            return chain;
        }
        catch (Exception error) when (error is CryptographicException or ArgumentException)
        {
            throw new FederatedException(
                $"{key} has no unencrypted RSA or ECDSA key (PEM) for the first certificate in {path}: pass that key as --certificate-key",
                error);
        }
    }

    /// <summary>Writes the file that devices are given.</summary>
    public static void Publish(CoordinatorStore store, X509Certificate2 certificate) =>
        store.Publish(File, Encoding.ASCII.GetBytes(certificate.ExportCertificatePem()), ownerOnly: false);

    private static X509Certificate2 WithKey(string certificate, string key)
    {
        using X509Certificate2 read = X509Certificate2.CreateFromPem(certificate, key);
        // Windows uses only keys that were imported with their certificate.
        return X509CertificateLoader.LoadPkcs12(read.Export(X509ContentType.Pkcs12), null);
    }

    private static byte[] Create(IPAddress address)
    {
        using ECDsa key = ECDsa.Create(ECCurve.NamedCurves.nistP256);
        var request = new CertificateRequest("CN=Skein coordinator", key, HashAlgorithmName.SHA256);
        var names = new SubjectAlternativeNameBuilder();
        names.AddDnsName("localhost");
        names.AddDnsName(Dns.GetHostName());
        if (!address.Equals(IPAddress.Any) && !address.Equals(IPAddress.IPv6Any)) names.AddIpAddress(address);
        request.CertificateExtensions.Add(names.Build());
        DateTimeOffset now = TimeProvider.System.GetUtcNow();
        // Devices' clocks may be behind.
        using X509Certificate2 certificate = request.CreateSelfSigned(now.AddDays(-2), now + Lifetime);
        return Encoding.ASCII.GetBytes($"{certificate.ExportCertificatePem()}\n{key.ExportPkcs8PrivateKeyPem()}\n");
    }
}
