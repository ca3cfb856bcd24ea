using System.Numerics.Tensors;
using System.Runtime.InteropServices;
using Google.Protobuf;
using Microsoft.Extensions.Hosting;
using Microsoft.Extensions.Logging;
using Orleans.Concurrency;
using Skein.Federated.Devices.Protocol;
using Skein.Federated.Privacy;
using Skein.Federated.Server.Storage;
using Skein.Federated.Statistics;

namespace Skein.Federated.Server.Grains;

/// <inheritdoc cref="IStatisticsGrain"/>
/// <remarks>
/// A query's members are stored before any device sees it, and its sum before the next query is derived from it. So the next activation,
/// on any silo, resumes without asking for a sum twice. A query that too few devices answer is opened again.
/// </remarks>
[Reentrant]
internal sealed class StatisticsGrain(
    [PersistentState("statistics")] IPersistentState<StatisticsState> stored, CoordinatorStore store, ModelSlot model,
    FederatedServerOptions options, IHostApplicationLifetime host)
    : RoundsGrain(options.RoundTime, options.Logger, host.ApplicationStopping), IStatisticsGrain
{
    private readonly StatisticsSurvey survey = options.CreateSurvey(model.Plan!);
    private readonly HashSet<int> arrived = [];
    private StatisticsState state = new();

    protected override OpenRound? Open => state.Open;

    /// <summary>Returns the name under which a client's answer is stored.</summary>
    public static string AnswerName(int client, int round) => $"statistics/answer{round}-{client}";

    public override async Task OnActivateAsync(CancellationToken cancellationToken)
    {
        state = stored.State;
        for (int query = 0; query < state.Completed; query++)
        {
            Apply(await store.ReadAsync(SumName(query))
                ?? throw new FileNotFoundException($"the coordinator's state lacks {SumName(query)}: restore it, or use an empty state"));
        }

        if (state.Open is { } round)
        {
            foreach (int client in round.Clients)
            {
                if (await store.ReadAsync(AnswerName(client, round.Number)) is not null) arrived.Add(client);
            }

            deadline.Expect(round.Clients, isResumed: true);
            deadline.Extend();
        }

        rounds = RunRoundsAsync(() => survey.Query is null, RunQueryAsync);
    }

    public async Task<PooledStatistics?> ResultAsync(TimeSpan limit)
    {
        if (survey.Query is not null) await change.WaitAsync(limit, end.Token);
        return survey.Query is null ? survey.Result : null;
    }

    public async Task<byte[]?> NextAsync(int client, int left, Guid visit)
    {
        if (TaskFor(client, left) is { } task) return task;
        attendance.CheckIn(client, 2 * LongestWait, visit);
        arrival.Set();
        if (survey.Query is not null) await change.WaitAsync(LongestWait, end.Token);
        return TaskFor(client, left);
    }

    public Task<int?> ExpectedBytesAsync(int client, int round) =>
        Task.FromResult(Awaits(client, round) ? sizeof(long) * (survey.Query!.Length + 1) : (int?)null);

    public Task<bool> ArriveAsync(int client, int round)
    {
        if (!Awaits(client, round)) return Task.FromResult(false);
        arrived.Add(client);
        arrival.Set();
        return Task.FromResult(true);
    }

    public Task<CoordinatorStatus> DescribeAsync() =>
        Task.FromResult(new CoordinatorStatus(0, options.Rounds, null, 0, 0, attendance.Waiting));

    public override Task RemoveAsync(int client, bool isRevoked)
    {
        // Unlike a round of training, a query can be repeated at no cost, with the devices that are there then.
        deadline.Abandon(client);
        return base.RemoveAsync(client, isRevoked);
    }

    public Task AttendAsync(int client, Guid visit)
    {
        deadline.Attend(client, visit);
        return Task.CompletedTask;
    }

    private static string SumName(int query) => $"statistics/sum-{query}";

    private bool Awaits(int client, int round) =>
        state.Open is { } open && open.Number == round && Array.BinarySearch(open.Clients, client) >= 0;

    private byte[]? TaskFor(int client, int left) =>
        state.Open is { } round && round.Number != left && Awaits(client, round.Number) && !arrived.Contains(client)
            ? new StatisticsTask
            {
                Round = round.Number,
                Query = ByteString.CopyFrom(survey.Query!.ToJson()),
                Sum = SumExchange.Describe(round, options),
            }.ToByteArray()
            : null;

    private async Task RunQueryAsync()
    {
        OpenRound round = state.Open ?? await OpenAsync();
        // A crash may have come between storing the sum and closing its round.
        byte[]? total = await store.ReadAsync(SumName(state.Completed));
        if (total is null && await CollectAsync(round) is { } collected)
        {
            survey.Query!.Noise?.AddOnCoordinator(collected.AsSpan(..^1));
            total = await store.AddAsync(SumName(state.Completed), MemoryMarshal.AsBytes(collected.AsSpan()).ToArray());
        }

        if (total is null) options.Logger.LogWarning("too few devices answered a query for column statistics; it will be repeated");
        int expected = total is null ? state.Expected ?? round.Clients.Length : arrived.Count;
        await ReplaceAsync(state with { Open = null, Completed = state.Completed + (total is null ? 0 : 1), Expected = expected });
        if (total is not null) Apply(total);
        attendance.Close(round.Clients.Except(arrived));
        change.Set();
        foreach (int client in round.Clients) await store.DeleteAsync(AnswerName(client, round.Number));
        await SumExchange.ForgetAsync(round.Number, store);
    }

    /// <summary>Waits for the expected number of devices, and after a while only for the minimum. All of them take part.</summary>
    private async Task<OpenRound> OpenAsync()
    {
        int least = Math.Max(options.MinimumClients, ProtectedSum.MinimumUpdates(null, options.SecureAggregation, 0));
        int[] clients;
        attendance.BeginWait();
        while ((clients = attendance.Available([])).Length < least
            || !attendance.IsComplete(clients.Length, state.Expected, options.Clients))
        {
            await arrival.WaitAsync(Pause, end.Token);
        }

        var round = new OpenRound
        {
            Number = -(state.Attempts + 1),
            Clients = clients,
            Present = clients.Length,
            Local = options.Local,
            Minimum = Math.Max(least, ProtectedSum.MinimumUpdates(null, options.SecureAggregation, clients.Length)),
            Enough = clients.Length,
            Model = CoordinatorStore.HashOf(survey.Query!.ToJson()),
            ModelBytes = 0,
            Sum = options.SecureAggregation ? await SumMembers.CreateAsync(GrainFactory, clients) : null,
        };
        arrived.Clear();
        deadline.Begin([]);
        await ReplaceAsync(state with { Attempts = state.Attempts + 1, Open = round });
        attendance.Open(clients, clients);
        deadline.Expect(clients, isResumed: false);
        change.Set();
        return round;
    }

    /// <summary>Returns the sum of the answers, followed by their number; null if too few arrived.</summary>
    private async Task<long[]?> CollectAsync(OpenRound round)
    {
        if (round.Sum is not null)
        {
            try
            {
                sum = await SumExchange.OpenAsync(round, survey.Query!.Length, store, options);
                await sum.RunAsync(
                    deadline, arrived.Contains,
                    () => arrived.ToDictionary(static client => client, client => AnswerName(client, round.Number)),
                    arrival, end.Token);
            }
            catch (Exception error) when (error is InvalidOperationException or InvalidDataException)
            {
                options.Logger.LogWarning("the secure sum of the column statistics has failed: {Reason}", error.Message);
            }

            (long[]? unmasked, sum) = (sum?.Total, null);
            return unmasked;
        }

        while (!deadline.IsOver(round.Clients, arrived.Contains, round.Minimum)) await arrival.WaitAsync(Pause, end.Token);
        if (arrived.Count < round.Minimum) return null;
        var total = new long[survey.Query!.Length + 1];
        foreach (int client in arrived.ToArray())
        {
            if (await store.ReadAsync(AnswerName(client, round.Number)) is not { } answer) return null;
            TensorPrimitives.Add(total, MemoryMarshal.Cast<byte, long>(answer), total);
        }

        return total;
    }

    private void Apply(ReadOnlySpan<byte> total)
    {
        ReadOnlySpan<long> numbers = MemoryMarshal.Cast<byte, long>(total);
        survey.Apply(numbers[..^1], (int)Math.Clamp(numbers[^1], 1, int.MaxValue));
    }

    private async Task ReplaceAsync(StatisticsState next)
    {
        await stored.ReplaceAsync(next);
        state = next;
    }
}
