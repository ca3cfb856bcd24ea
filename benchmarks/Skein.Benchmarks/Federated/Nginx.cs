using System.Diagnostics;
using System.Net;
using System.Security.Cryptography;
using System.Security.Cryptography.X509Certificates;

namespace Skein.Benchmarks.Federated;

/// <summary>A reverse proxy on loopback, with the default limit on a request's size.</summary>
internal static class Nginx
{
    public const string Certificate = "nginx.crt";

    /// <summary>Starts it with all its files in a folder. It writes <c>nginx.pid</c> once it listens.</summary>
    public static Process Start(string folder, int port, int coordinator)
    {
        WriteCertificate(folder);
        File.WriteAllText($"{folder}/nginx.conf", $$"""
            daemon off;
            master_process off;
            pid nginx.pid;
            events { worker_connections 16000; }
            http {
              access_log off;
              client_body_temp_path temp; proxy_temp_path temp; fastcgi_temp_path temp; uwsgi_temp_path temp; scgi_temp_path temp;
              upstream coordinator { server 127.0.0.1:{{coordinator}}; keepalive 1000; }
              server {
                listen 127.0.0.1:{{port}} ssl http2;
                ssl_certificate {{Certificate}};
                ssl_certificate_key nginx.key;
                location / { grpc_pass grpcs://coordinator; }
              }
            }
            """);
        return Process.Start("nginx", ["-p", folder, "-c", $"{folder}/nginx.conf", "-e", $"{folder}/nginx.log"]);
    }

    private static void WriteCertificate(string folder)
    {
        using var key = ECDsa.Create(ECCurve.NamedCurves.nistP256);
        var request = new CertificateRequest("CN=localhost", key, HashAlgorithmName.SHA256);
        var names = new SubjectAlternativeNameBuilder();
        names.AddIpAddress(IPAddress.Loopback);
        request.CertificateExtensions.Add(names.Build());
        DateTimeOffset now = TimeProvider.System.GetUtcNow();
        using X509Certificate2 certificate = request.CreateSelfSigned(now.AddDays(-1), now.AddDays(1));
        File.WriteAllText($"{folder}/{Certificate}", certificate.ExportCertificatePem());
        File.WriteAllText($"{folder}/nginx.key", key.ExportPkcs8PrivateKeyPem());
    }
}
