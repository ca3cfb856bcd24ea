using System.Numerics.Tensors;
using System.Runtime.InteropServices;
using Microsoft.Extensions.Logging;
using Skein.Federated.Privacy;
using Skein.Federated.Server.Storage;

namespace Skein.Federated.Server.Grains;

/// <summary>Sums the devices' answers to a query, for column statistics or held-out results. An answer is a vector of integers.</summary>
internal abstract partial class RoundsGrain
{
    protected readonly HashSet<int> answered = [];

    /// <summary>The open query, and the number of integers that it asks for.</summary>
    protected abstract (OpenRound Round, int Length)? Query { get; }

    /// <summary>Returns the name under which a client's answer is stored.</summary>
    public static string AnswerName(int client, int round) => $"statistics/answer{round}-{client}";

    public Task<int?> ExpectedBytesAsync(int client, int round) =>
        Task.FromResult(Awaits(client, round) ? sizeof(long) * (Query?.Length + 1) : null);

    public Task<bool> AnswerAsync(int client, int round)
    {
        if (!Awaits(client, round)) return Task.FromResult(false);
        answered.Add(client);
        arrival.Set();
        return Task.FromResult(true);
    }

    protected static int FewestInSum(FederatedServerOptions options) =>
        Math.Max(options.MinimumClients, ProtectedSum.MinimumUpdates(null, options.SecureAggregation, 0));

    protected static async Task ForgetQueryAsync(OpenRound round, CoordinatorStore store)
    {
        foreach (int client in round.Clients) await store.DeleteAsync(AnswerName(client, round.Number));
        if (round.Sum is not null) await SumExchange.ForgetAsync(round.Number, store);
    }

    protected bool Awaits(int client, int round) =>
        Query?.Round is { } open && open.Number == round && Array.BinarySearch(open.Clients, client) >= 0;

    /// <summary>Forgets who answered the last query, and returns a new one about the content with this hash.</summary>
    protected async Task<OpenRound> PlanQueryAsync(int number, int[] clients, int least, string hash, FederatedServerOptions options)
    {
        answered.Clear();
        return new OpenRound
        {
            Number = number,
            Clients = clients,
            Present = clients.Length,
            Local = options.Local,
            Minimum = options.SecureAggregation ? Math.Max(least, ProtectedSum.MinimumUpdates(null, true, clients.Length)) : least,
            Enough = clients.Length,
            Model = hash,
            ModelBytes = 0,
            Sum = options.SecureAggregation ? await SumMembers.CreateAsync(GrainFactory, clients) : null,
        };
    }

    /// <summary>Finds the answers that an earlier process has received, if a query is open.</summary>
    protected async Task ResumeQueryAsync(CoordinatorStore store)
    {
        if (Query?.Round is not { } round) return;
        foreach (int client in round.Clients)
        {
            if (await store.ReadAsync(AnswerName(client, round.Number)) is not null) answered.Add(client);
        }

        deadline.Expect(round.Clients, isResumed: true);
        deadline.Extend();
    }

    /// <summary>Returns the sum of the answers, followed by their number; null if too few arrived.</summary>
    /// <param name="store">Holds the answers.</param>
    /// <param name="options">The run's settings.</param>
    /// <param name="sumsSigns">Whether only the signs of unmasked answers count.</param>
    protected async Task<long[]?> CollectAsync(CoordinatorStore store, FederatedServerOptions options, bool sumsSigns = false)
    {
        (OpenRound round, int length) = Query!.Value;
        if (round.Sum is not null)
        {
            try
            {
                sum = await SumExchange.OpenAsync(round, length, store, options);
                arrival.Set();
                await sum.RunAsync(
                    deadline, answered.Contains,
                    () => answered.ToDictionary(static client => client, client => AnswerName(client, round.Number)),
                    arrival, end.Token);
            }
            catch (Exception error) when (error is InvalidOperationException or InvalidDataException)
            {
                logger.LogWarning("a secure sum over the devices' rows has failed: {Reason}", error.Message);
            }

            (long[]? unmasked, sum) = (sum?.Total, null);
            return unmasked;
        }

        while (!deadline.IsOver(round.Clients, answered.Contains, round.Minimum)) await arrival.WaitAsync(Pause, end.Token);
        if (answered.Count < Math.Max(1, round.Minimum)) return null;
        var total = new long[length + 1];
        foreach (int client in answered.ToArray())
        {
            if (await store.ReadAsync(AnswerName(client, round.Number)) is not { } content) return null;
            long[] answer = MemoryMarshal.Cast<byte, long>(content).ToArray();
            TensorPrimitives.Add<long>(total, sumsSigns ? Array.ConvertAll(answer, static one => (long)Math.Sign(one)) : answer, total);
        }

        return total;
    }
}
