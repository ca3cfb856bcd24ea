using System.Net;
using System.Security.Cryptography;
using System.Security.Cryptography.X509Certificates;
using System.Text;
using Skein.Federated.Server.Storage;

namespace Skein.Federated.Server;

/// <summary>The certificate that devices know their coordinator by.</summary>
internal static class ServerCertificate
{
    /// <summary>The file that devices are given.</summary>
    public const string File = "server.crt";

    private const string Name = "identity.pem";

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
            using X509Certificate2 read = X509Certificate2.CreateFromPem(text, text);
            // Some systems use keys only that were imported with their certificate.
            return X509CertificateLoader.LoadPkcs12(read.Export(X509ContentType.Pkcs12), null);
        }
        catch (CryptographicException error)
        {
            throw new FederatedException(
                $"the coordinator's TLS key, {Name}, cannot be created or loaded ({error.Message}): it must be undamaged, and the system "
                + "must support ECDSA keys, which Wine does not", error);
        }
    }

    /// <summary>Writes the file that devices are given.</summary>
    public static void Publish(CoordinatorStore store, X509Certificate2 certificate) =>
        store.Publish(File, Encoding.ASCII.GetBytes(certificate.ExportCertificatePem()), ownerOnly: false);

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
