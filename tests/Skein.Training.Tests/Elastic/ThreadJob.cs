using System.Net;
using Skein.Collectives;
using Skein.Collectives.Membership;
using Skein.Collectives.Rendezvous;
using Skein.Collectives.Stores;
using Skein.TestKit;

namespace Skein.Training.Tests;

/// <summary>An elastic job whose workers are threads. A worker dies by throwing <see cref="Death"/>.</summary>
internal sealed class ThreadJob : IAsyncDisposable
{
    private readonly TcpStoreServer server;
    private readonly ProcessGroupOptions template;

    /// <param name="workers">The number of workers that start.</param>
    /// <param name="size">The elastic range; null for a job of fixed size.</param>
    public ThreadJob(int workers, ElasticSize? size)
    {
        JobSecret secret = JobSecret.Generate();
        server = TcpStoreServer.Start(new IPEndPoint(IPAddress.Loopback, 0), secret);
        template = new ProcessGroupOptions
        {
            WorldSize = workers,
            LocalWorldSize = workers,
            Elastic = size,
            Transport = TransportKind.Tcp,
            Timeout = TimeSpan.FromMinutes(25),
            JobId = $"test-{Guid.NewGuid():N}",
            Secret = secret,
            StoreHostedByLauncher = true,
            MasterPort = server.Endpoint.Port,
        };
    }

    /// <summary>Runs every worker as a launcher would.</summary>
    /// <param name="worker">The program.</param>
    /// <param name="restarts">Whether dead workers are started again.</param>
    /// <returns>The results of the workers that did not stay dead.</returns>
    public async Task<T[]> RunAsync<T>(Func<ProcessGroupOptions, Task<T>> worker, bool restarts = true)
    {
        T[][] results = await Task.WhenAll(Enumerable.Range(0, template.WorldSize).Select(SuperviseAsync)).WaitAsync(Ranks.Limit);
        return [.. results.SelectMany(static result => result)];

        async Task<T[]> SuperviseAsync(int rank)
        {
            for (int life = 0; life == 0 || restarts; life++)
            {
                ProcessGroupOptions options = template with { Rank = rank, LocalRank = rank, Restarts = life };
                try
                {
                    return [await Task.Factory.StartNew(
                        () => worker(options).GetAwaiter().GetResult(), CancellationToken.None, TaskCreationOptions.LongRunning,
                        TaskScheduler.Default)];
                }
                catch (Death)
                {
                    await using var store = await TcpStore.ConnectAsync("127.0.0.1", template.MasterPort, template.Secret!, Ranks.Limit);
                    await Roster.ReportEndedAsync(store, template.JobId, rank, life);
                }
            }

            return [];
        }
    }

    public ValueTask DisposeAsync() => server.DisposeAsync();

    /// <summary>Ends a worker.</summary>
    public sealed class Death : Exception;
}
