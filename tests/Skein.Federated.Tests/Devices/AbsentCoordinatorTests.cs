using System.Net;
using System.Security.Cryptography;
using System.Security.Cryptography.X509Certificates;
using Microsoft.AspNetCore.Builder;
using Microsoft.AspNetCore.Hosting;
using Skein.Federated.Devices.Client;
using Skein.Federated.Devices.Protocol;
using Skein.Training.Data;
using static TorchSharp.torch;

namespace Skein.Federated.Tests.Devices;

/// <summary>A device, and a proxy that answers every call in the place of a coordinator that is away.</summary>
public sealed class AbsentCoordinatorTests : IAsyncLifetime
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-absent-").FullName;
    private readonly TaskCompletionSource calledAgain = new(TaskCreationOptions.RunContinuationsAsynchronously);
    private WebApplication proxy = null!;
    private FederatedClientOptions options = null!;
    private int calls;

    public async ValueTask InitializeAsync()
    {
        using var key = ECDsa.Create(ECCurve.NamedCurves.nistP256);
        X509Certificate2 certificate = new CertificateRequest("CN=proxy", key, HashAlgorithmName.SHA256)
            .CreateSelfSigned(DateTimeOffset.UtcNow.AddDays(-1), DateTimeOffset.UtcNow.AddDays(1));
        WebApplicationBuilder builder = WebApplication.CreateEmptyBuilder(new WebApplicationOptions());
        builder.WebHost.UseKestrel(kestrel => kestrel.Listen(IPAddress.Loopback, 0, endpoint => endpoint.UseHttps(certificate)));
        proxy = builder.Build();
        proxy.Run(context =>
        {
            if (Interlocked.Increment(ref calls) == 2) calledAgain.SetResult();
            context.Response.StatusCode = (int)HttpStatusCode.ServiceUnavailable;
            return Task.CompletedTask;
        });
        await proxy.StartAsync();
        options = new FederatedClientOptions
        {
            Server = new Uri(proxy.Urls.First()),
            TokenFile = "none",
            ServerCertificate = Path.Combine(folder, "server.crt"),
            StateDirectory = folder,
            Patience = TimeSpan.Zero,
        };
        await File.WriteAllTextAsync(options.ServerCertificate, certificate.ExportCertificatePem());
    }

    public async ValueTask DisposeAsync()
    {
        await proxy.DisposeAsync();
        Directory.Delete(folder, recursive: true);
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task An_update_outlives_the_patience_of_its_device()
    {
        using (var state = new DeviceState(folder))
        {
            state.Identity = state.Identity with { Client = 0 };
            state.Keep(new Update { Round = 1, Hash = CoordinatorConnection.HashOf([1, 2]) }, [1, 2]);
        }

        using var data = new InMemoryDataset(ones(1, 1), ones(1, 1));
        using var device = new FederatedClient(nn.Linear(1, 1), static (output, _) => output, data, options);
        FederatedException error = await Assert.ThrowsAsync<FederatedException>(() => device.RunAsync());
        Assert.Contains("has not answered", error.Message, StringComparison.Ordinal);
        Assert.True(File.Exists(Path.Combine(folder, "update")));
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_device_that_works_says_so_again_when_its_call_has_broken()
    {
        using var state = new DeviceState(folder);
        using var coordinator = new CoordinatorConnection(options, state);
        await coordinator.AttendAsync(calledAgain.Task.WaitAsync(TimeSpan.FromMinutes(1)));
        Assert.True(calledAgain.Task.IsCompleted);
    }
}
