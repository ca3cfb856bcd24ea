using System.Net;
using System.Security.Cryptography.X509Certificates;
using Grpc.Core;
using Grpc.Net.Client;
using Skein.Federated.Devices.Client;
using Skein.Federated.Devices.Protocol;
using Skein.Federated.Server;
using static Skein.Federated.Tests.Devices.LocalFederation;

namespace Skein.Federated.Tests.Devices;

/// <summary>A site and a coordinator with different protocols refuse each other, and name the one to upgrade.</summary>
[Trait("Tier", "Full")]
public sealed class ProtocolRevisionTests : IDisposable
{
    private readonly LocalFederation federation = new();

    public void Dispose() => federation.Dispose();

    [Theory]
    [InlineData(null, "the site")]
    [InlineData(ProtocolRevision.Current - 1, "the site")]
    [InlineData(ProtocolRevision.Current + 1, "the coordinator")]
    public async Task A_coordinator_refuses_new_and_enrolled_sites_of_another_protocol(int? revision, string outdated)
    {
        await using FederatedServer server = await FederatedServer.StartAsync(Line(), SquaredError, federation.Options(1, 1));
        FederatedClientOptions options = federation.DeviceOptions(server, 0);
        string token = CoordinatorChannel.ReadFile(options.TokenFile, "token").Trim();
        var enrolment = new EnrolRequest { EnrolmentToken = token, Secret = Guid.NewGuid().ToString("N"), Name = "old\u001b[2J" };
        using (var current = new CoordinatorChannel(options)) await new Federation.FederationClient(current.Grpc).EnrolAsync(enrolment);
        using var certificate = X509Certificate2.CreateFromPem(await File.ReadAllTextAsync(options.ServerCertificate!));
        using var handler = new SocketsHttpHandler();
        handler.SslOptions.RemoteCertificateValidationCallback = (_, presented, _, _) => certificate.Equals(presented);
        using var channel = GrpcChannel.ForAddress(options.Server, new GrpcChannelOptions { HttpHandler = handler });
        var calls = new Federation.FederationClient(channel);
        Metadata headers = [new("authorization", $"Bearer 0.{enrolment.Secret}")];
        if (revision is not null) headers.Add(ProtocolRevision.Header, $"{revision}");
        Func<Task>[] refused =
        [
            async () => await calls.DescribeAsync(new() { EnrolmentToken = token, Name = "new" }, headers),
            async () => await calls.EnrolAsync(enrolment, headers),
            async () => await calls.NextTaskAsync(new(), headers),
            async () => await calls.DescribePublishedAsync(new(), headers),
        ];

        foreach (Func<Task> call in refused)
        {
            Status status = (await Assert.ThrowsAsync<RpcException>(call)).Status;
            Assert.Equal(StatusCode.FailedPrecondition, status.StatusCode);
            Assert.EndsWith($"upgrade Skein on {outdated}", status.Detail, StringComparison.Ordinal);
        }

        await federation.LoggedAsync("a device (new) was refused");
        await federation.LoggedAsync("client 0 (old?[2J) was refused");
    }

    [Fact]
    public async Task A_site_refuses_the_first_answer_of_a_coordinator_that_names_no_protocol()
    {
        using var coordinator = new Stub(StatusCode.OK);

        FederatedException error = await Assert.ThrowsAsync<FederatedException>(() => DescribeAsync(coordinator));

        Assert.EndsWith("upgrade Skein on the coordinator", error.Message, StringComparison.Ordinal);
        Assert.Equal(1, coordinator.Requests);
    }

    [Fact]
    public async Task The_error_of_a_proxy_is_not_taken_for_another_protocol()
    {
        using var proxy = new Stub(StatusCode.Unavailable);

        FederatedException error = await Assert.ThrowsAsync<FederatedException>(() => DescribeAsync(proxy));

        Assert.Contains("has not answered", error.Message, StringComparison.Ordinal);
    }

    private static async Task DescribeAsync(Stub peer)
    {
        var address = new Uri("https://coordinator.invalid");
        using var handler = new ProtocolRevision.Handler(peer);
        using var grpc = GrpcChannel.ForAddress(address, new() { HttpHandler = handler });
        using var channel = new CoordinatorChannel(new() { Server = address, TokenFile = "", StateDirectory = "", Patience = default });
        var calls = new Federation.FederationClient(grpc);
        await channel.AskAsync(limit => calls.DescribeAsync(new(), cancellationToken: limit).ResponseAsync, default);
    }

    /// <summary>Replies to every call with a status, and without a revision.</summary>
    private sealed class Stub(StatusCode status) : HttpMessageHandler
    {
        public int Requests { get; private set; }

        protected override Task<HttpResponseMessage> SendAsync(HttpRequestMessage request, CancellationToken cancellationToken)
        {
            Requests++;
            // gRPC's frame of an empty message.
            var reply = new HttpResponseMessage { Version = HttpVersion.Version20, Content = new ByteArrayContent(new byte[5]) };
            reply.Content.Headers.ContentType = new("application/grpc");
            if (status == StatusCode.OK) reply.TrailingHeaders.Add("grpc-status", "0");
            else reply.Headers.Add("grpc-status", $"{status:D}");
            return Task.FromResult(reply);
        }
    }
}
