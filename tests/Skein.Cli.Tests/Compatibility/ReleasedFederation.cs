using System.Net;
using Skein.Data.Schemas;
using Skein.Federated;
using Skein.TestKit;

namespace Skein.Cli.Tests.Compatibility;

/// <summary>Runs a released federation of two clients, with a linear model, in this process.</summary>
/// <param name="files">The state that the release's coordinator and clients have left.</param>
internal sealed class ReleasedFederation(ReleaseScenario files)
{
    /// <summary>Returns the settings that the script <c>freeze</c> gives each such coordinator.</summary>
    public CoordinatorJob DescribeCoordinator() => new()
    {
        Schema = DataSchema.Load(files.PathOf("schema.json")),
        State = files.PathOf("server"),
        RunDirectory = files.PathOf("run"),
        Listen = new IPEndPoint(IPAddress.Loopback, 0),
        Model = "linear",
        Clients = 2,
        LocalEpochs = 1,
    };

    public FederatedClientOptions DescribeClient(IPEndPoint server, string state) => new()
    {
        Server = new Uri($"https://{server}"),
        ServerCertificate = files.PathOf("server/server.crt"),
        TokenFile = files.PathOf("server/enrolment.token"),
        StateDirectory = files.PathOf(state),
    };

    /// <summary>Runs a coordinator to its end, and its clients once it listens.</summary>
    public static async Task RunAsync(CoordinatorJob job, Func<IPEndPoint, CancellationToken, Task> runClients)
    {
        using var limit = CancellationTokenSource.CreateLinkedTokenSource(TestContext.Current.CancellationToken);
        limit.CancelAfter(JobFederation.Timeout);
        var started = new TaskCompletionSource<IPEndPoint>(TaskCreationOptions.RunContinuationsAsynchronously);
        Task coordinator = (job with { Started = server => started.SetResult(server.Endpoint) }).RunAsync(limit.Token);
        await await Task.WhenAny(started.Task, coordinator);
        try
        {
            await runClients(await started.Task, limit.Token);
            await coordinator;
        }
        finally
        {
            await limit.CancelAsync();
            await coordinator.ConfigureAwait(ConfigureAwaitOptions.SuppressThrowing | ConfigureAwaitOptions.ContinueOnCapturedContext);
        }
    }
}
