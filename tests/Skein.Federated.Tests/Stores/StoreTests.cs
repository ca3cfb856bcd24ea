using System.Net;
using System.Security.Cryptography;
using System.Security.Cryptography.X509Certificates;
using Skein.Federated.Server;
using Skein.Federated.Tests.Devices;
using static Skein.Federated.Tests.Devices.LocalFederation;

namespace Skein.Federated.Tests.Stores;

/// <summary>What the tests of each database share: a coordinator, and a self-signed certificate for 127.0.0.1.</summary>
public abstract class StoreTests : IDisposable
{
    protected StoreTests()
    {
        using var key = RSA.Create(2048);
        var request = new CertificateRequest("CN=database", key, HashAlgorithmName.SHA256, RSASignaturePadding.Pkcs1);
        var names = new SubjectAlternativeNameBuilder();
        names.AddIpAddress(IPAddress.Loopback);
        request.CertificateExtensions.Add(names.Build());
        using X509Certificate2 made = request.CreateSelfSigned(DateTimeOffset.UtcNow.AddDays(-1), DateTimeOffset.UtcNow.AddDays(1));
        File.WriteAllText(Certificate, made.ExportCertificatePem());
        File.WriteAllText(Key, key.ExportPkcs8PrivateKeyPem());
    }

    private protected LocalFederation Federation { get; } = new();

    protected string Certificate => Path.Combine(Federation.Folder, "server.crt");

    protected string Key => Path.Combine(Federation.Folder, "server.key");

    public void Dispose()
    {
        Federation.Dispose();
        GC.SuppressFinalize(this);
    }

    protected static Task<FederatedServer> StartAsync(FederatedServerOptions options) =>
        FederatedServer.StartAsync(Line(), SquaredError, options);

    protected FederatedServerOptions Options(string url, string process = "first") =>
        Federation.Options(rounds: 2, clients: 1) with { State = url, Folder = Path.Combine(Federation.Folder, process) };

    /// <summary>Trains both rounds with one device.</summary>
    protected async Task AssertTrainsAsync(FederatedServer server)
    {
        Task<float> device = TrainAsync(Federation.DeviceOptions(server, 0), 4, 1);
        await RoundsOfAsync(server);
        Assert.Equal(0.36, await device, 1e-6);
    }
}
