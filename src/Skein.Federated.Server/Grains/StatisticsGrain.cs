using System.Runtime.InteropServices;
using Google.Protobuf;
using Microsoft.Extensions.Hosting;
using Microsoft.Extensions.Logging;
using Orleans.Concurrency;
using Skein.Federated.Devices.Protocol;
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
    private StatisticsState state = new();

    protected override OpenRound? Open => state.Open;

    protected override (OpenRound Round, int Length)? Query => state.Open is { } open ? (open, survey.Query!.Length) : null;

    public override async Task OnActivateAsync(CancellationToken cancellationToken)
    {
        state = stored.State;
        for (int query = 0; query < state.Completed; query++)
        {
            Apply(await store.ReadAsync(SumName(query))
                ?? throw new FileNotFoundException($"the coordinator's state lacks {SumName(query)}: restore it, or use an empty state"));
        }

        await ResumeQueryAsync(store);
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

    public Task<CoordinatorStatus> DescribeAsync() =>
        Task.FromResult(new CoordinatorStatus(0, options.Rounds, null, 0, 0, attendance.Waiting));

    public Task AttendAsync(int client, Guid visit)
    {
        deadline.Attend(client, visit);
        return Task.CompletedTask;
    }

    private static string SumName(int query) => $"statistics/sum-{query}";

    private byte[]? TaskFor(int client, int left) =>
        state.Open is { } round && round.Number != left && Awaits(client, round.Number) && !answered.Contains(client)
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
        if (total is null && await CollectAsync(store, options) is { } collected)
        {
            survey.Query!.Noise?.AddOnCoordinator(collected.AsSpan(..^1));
            total = await store.AddAsync(SumName(state.Completed), MemoryMarshal.AsBytes(collected.AsSpan()).ToArray());
        }

        if (total is null) options.Logger.LogWarning("too few devices answered a query for column statistics; it will be repeated");
        int expected = total is null ? state.Expected ?? round.Clients.Length : answered.Count;
        await ReplaceAsync(state with { Open = null, Completed = state.Completed + (total is null ? 0 : 1), Expected = expected });
        if (total is not null) Apply(total);
        attendance.Close(round.Clients.Except(answered));
        change.Set();
        await ForgetQueryAsync(round, store);
    }

    /// <summary>Waits for the expected number of devices, and after a while only for the minimum. All of them take part.</summary>
    private async Task<OpenRound> OpenAsync()
    {
        int least = FewestInSum(options);
        int[] clients;
        attendance.BeginWait();
        while ((clients = attendance.Available([])).Length < least
            || !attendance.IsComplete(clients.Length, state.Expected, options.Clients))
        {
            await arrival.WaitAsync(Pause, end.Token);
        }

        OpenRound round =
            await PlanQueryAsync(-(state.Attempts + 1), clients, least, CoordinatorStore.HashOf(survey.Query!.ToJson()), options);
        deadline.Begin([]);
        await ReplaceAsync(state with { Attempts = state.Attempts + 1, Open = round });
        attendance.Open(clients, clients);
        deadline.Expect(clients, isResumed: false);
        change.Set();
        return round;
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
