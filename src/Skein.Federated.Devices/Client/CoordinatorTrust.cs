using System.Net.Security;
using System.Security.Cryptography.X509Certificates;

namespace Skein.Federated.Devices.Client;

/// <summary>Decides which certificates a device accepts from its coordinator.</summary>
internal static class CoordinatorTrust
{
    /// <exception cref="FederatedException">A file has no certificate, or the options conflict.</exception>
    public static SslClientAuthenticationOptions Of(FederatedClientOptions options)
    {
        switch (options)
        {
            case { ServerCertificate: not null, CertificateAuthority: not null }:
                throw new FederatedException("a device trusts either the coordinator's certificate or an authority: pass only one of them");
            case { ServerCertificate: { } path }:
                byte[] expected = Read(path, "coordinator's certificate")[0].RawData;
                return new()
                {
                    RemoteCertificateValidationCallback =
                        (_, presented, _, _) => presented is not null && presented.GetRawCertData().AsSpan().SequenceEqual(expected),
                };
            case { CertificateAuthority: { } path }:
                // A site can rarely reach the revocation list or the issuer's address of another company.
                var policy = new X509ChainPolicy
                {
                    TrustMode = X509ChainTrustMode.CustomRootTrust,
                    RevocationMode = X509RevocationMode.NoCheck,
                    DisableCertificateDownloads = true,
                };
                policy.CustomTrustStore.AddRange(Read(path, "certificate authority"));
                return new() { CertificateChainPolicy = policy };
            default:
                return new();
        }
    }

    /// <summary>Returns the message for a certificate that was not accepted.</summary>
    public static string Explain(FederatedClientOptions options, string reason) => options switch
    {
        { ServerCertificate: { } path } =>
            $"{options.Server} presented a certificate other than {path}: check the address, or copy server.crt again",
        { CertificateAuthority: { } path } =>
            $"the certificate of {options.Server} is not trusted ({reason}): it must be valid today, name {options.Server.Host}, and lead "
            + $"to a root certificate in {path}",
        _ => $"the certificate of {options.Server} is not trusted ({reason}): pass the coordinator's server.crt, or the certificate "
            + "authority that issued it",
    };

    /// <summary>Returns the certificates of a PEM file, in order; there is at least one.</summary>
    public static X509Certificate2Collection Read(string path, string what)
    {
        X509Certificate2Collection certificates = [];
        try
        {
            certificates.ImportFromPem(CoordinatorChannel.ReadFile(path, what));
        }
        catch (CryptographicException error)
        {
            throw new FederatedException($"{path} holds no certificate: {error.Message}", error);
        }

        return certificates.Count > 0
            ? certificates
            : throw new FederatedException($"{path} holds no certificate: pass a PEM file, which has a line -----BEGIN CERTIFICATE-----");
    }
}
