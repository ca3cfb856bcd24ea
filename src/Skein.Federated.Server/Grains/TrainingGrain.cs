using Microsoft.Extensions.Hosting;
using Microsoft.Extensions.Logging;
using Orleans.Concurrency;
using Skein.Federated.Server.Storage;
using Skein.Training;

namespace Skein.Federated.Server.Grains;

/// <inheritdoc cref="ITrainingGrain"/>
/// <remarks>
/// What has to last is written before anybody hears of it. So whoever is activated next, here or on another silo, goes on from there:
/// with the
/// open round, its members, and the updates that their devices' grains have kept.
/// </remarks>
[Reentrant]
internal sealed partial class TrainingGrain(
    [PersistentState("training")] IPersistentState<TrainingState> stored, CoordinatorStore store, RoundPlanning planning,
    Aggregation aggregation, ModelSlot model, FederatedServerOptions options, IHostApplicationLifetime host)
    : RoundsGrain(options.RoundTime, options.Logger, host.ApplicationStopping), ITrainingGrain
{
    // A client that has delivered comes back at once.
    private static readonly TimeSpan TimeToReturn = TimeSpan.FromSeconds(10);

    // Keeps a page of rounds far below the 100 MB that a message between silos may have.
    private const int MembersPerPage = 1_000_000;

    private readonly Dictionary<int, DeviceUpdate> arrived = [];
    private readonly HashSet<int> keeping = [];
    private readonly Dictionary<int, Guid> branches = [];
    // The rounds that the clients' last updates began with.
    private readonly Dictionary<int, int> counted = [];
    private readonly Dictionary<int, EvaluationReport> evaluations = [];
    // Calls are answered while the stored one is being written, which may fail.
    private TrainingState state = new();
    private bool isClosing;
    private int late;

    protected override OpenRound? Open => state.Open ?? Query?.Round;

    private bool IsTrained => state.Scoring?.RefitEnd is { } last
        ? state.Rounds.Length >= last
        : state.Rounds.Length >= options.Rounds || state.IsSpent || state.Scoring?.Best.Stops(options.Rounds) == true;

    private bool IsFinished => IsTrained && DueStage is null;

    private TrainingView View => new(
        (2L * (state.Rounds.Length + (state.Scoring?.Queries ?? 0))) + (Open is null && !state.IsSpent ? 0 : 1),
        (IsFinished && !IsRefitting ? state.Scoring?.Model : null) ?? state.Model, state.Open, state.Rounds.Length, IsFinished)
    { IsTrained = IsTrained && IsRefitting == options.Refits, Scoring = state.Scoring };

    public override async Task OnActivateAsync(CancellationToken cancellationToken)
    {
        // Another process may have been faster to build the model from the column statistics.
        await model.Filled.WaitAsync(cancellationToken);
        TrainingOrigin origin = model.Value.Origin;
        state = PrivacyTerms.WithCorrectEpsilons(stored.State);
        // Another silo may have gone in the middle of a round. One with other settings is about to be refused, and must not end it.
        if (stored.RecordExists && origin.ConflictWith(state) is null && !PrivacyTerms.Change(state, origin)) await GoOnAsync();
    }

    public async Task<string?> BeginAsync(TrainingOrigin asked)
    {
        if (!stored.RecordExists)
        {
            (TrainingOrigin origin, string first) = (model.Value.Origin, await store.WriteVectorAsync(aggregation.FirstModel));
            ScoringState? scoring = options.CreateScoring is null ? null : new(first);
            await ReplaceAsync(new TrainingState { Origin = origin.Text, Model = first, Budget = origin.Budget, Scoring = scoring });
            await GoOnAsync();
        }

        if ((asked.ConflictWith(state) ?? PrivacyTerms.Conflict(state, asked, isRunning: rounds is not null)) is { } conflict)
        {
            return conflict;
        }

        if (!PrivacyTerms.Change(state, asked)) return null;
        await ReplaceAsync(PrivacyTerms.Apply(state, asked));
        await GoOnAsync();
        return null;
    }

    public async Task<TrainingView> FollowAsync(long seen)
    {
        if (View.Version == seen) await change.WaitAsync(LongestWait, end.Token);
        return View;
    }

    public Task<RoundRecord[]> RoundsAsync(int seen)
    {
        long members = 0;
        return Task.FromResult(state.Rounds.Skip(seen)
            .TakeWhile((one, index) => (members += one.Round.Selected + 100) < MembersPerPage || index == 0).ToArray());
    }

    public Task<CoordinatorStatus> DescribeAsync() => Task.FromResult(new CoordinatorStatus(
        state.Rounds.Length, options.Rounds, state.Open?.Number, state.Open?.Clients.Length ?? 0, arrived.Count, attendance.Waiting));

    public Task CheckInAsync(int client, TimeSpan time, Guid visit)
    {
        attendance.CheckIn(client, time, visit);
        arrival.Set();
        return Task.CompletedTask;
    }

    public Task AttendAsync(int client, Guid visit)
    {
        attendance.Rejoin(client);
        deadline.Attend(client, visit);
        return Task.CompletedTask;
    }

    public Task ProgressAsync(Transfer transfer, long bytes)
    {
        if (state.Open is { } round && Array.BinarySearch(round.Clients, transfer.Client) is >= 0 and var place
            && (transfer.Vector == round.Model || transfer.Vector == round.Corrections.ElementAtOrDefault(place)))
        {
            deadline.Advance(transfer, bytes);
        }

        return Task.CompletedTask;
    }

    public Task JudgeAsync(int client, EvaluationReport evaluation)
    {
        evaluations[client] = evaluation;
        return Task.CompletedTask;
    }

    public Task<Dictionary<int, EvaluationReport>> EvaluationsAsync() => Task.FromResult(evaluations);

    public Task ArriveLateAsync(int client)
    {
        if (aggregation.BufferSize is null) late++;
        return CheckInAsync(client, TimeToReturn, default);
    }

    public async Task<Arrival> ArriveAsync(int client, DeviceUpdate update, Guid branch)
    {
        // Those that are being kept have their places, unless that fails.
        while (keeping.Contains(client) || (keeping.Count > 0 && HasEnough(state.Open!, keeping.Count)))
        {
            await arrival.WaitAsync(Pause, end.Token);
        }

        // It may have been found with its device already, after a silo was lost, and be in the model by now. Of two the first counts.
        if (counted.GetValueOrDefault(client) == update.Begun) return Arrival.Known;
        // Whose update is refused does not come back by itself.
        bool comesBack = update.Hash is not null;
        // Whoever comes between the last one that was needed and the round's end is as late as who comes after it.
        bool inTime = state.Open is { } round && round.Number == update.Round && !isClosing
            && sum is null or { Step: SumExchange.Delivery } && (round.Sum is not null || !HasEnough(round));
        if (!inTime)
        {
            if (comesBack) await ArriveLateAsync(client);
            return Arrival.Late;
        }

        keeping.Add(client);
        try
        {
            // Not before it has a place: whoever goes on with the round counts all that devices have kept.
            await GrainFactory.GetGrain<IDeviceGrain>(client).KeepAsync(update);
            (arrived[client], branches[client], counted[client]) = (update, branch, update.Begun);
            if (comesBack) attendance.CheckIn(client, TimeToReturn, default);
            return Arrival.New;
        }
        finally
        {
            keeping.Remove(client);
            arrival.Set();
        }
    }

    private async Task ReplaceAsync(TrainingState next)
    {
        await stored.ReplaceAsync(next);
        state = next;
    }

    private async Task GoOnAsync()
    {
        if (state.Open is { } round)
        {
            foreach ((int client, DeviceRecord? device) in round.Clients.Zip(await GrainFactory.DescribeAsync(round.Clients)))
            {
                if (device?.UpdateOf(round.Number) is { } update) (arrived[client], counted[client]) = (update, update.Begun);
                if (device is { IsRevoked: true }) await RemoveAsync(client, isRevoked: true);
            }

            deadline.Expect(round.Clients, isResumed: true);
            deadline.Extend();
        }

        await ResumeQueryAsync(store);
        rounds = RunRoundsAsync(() => IsFinished, () => state.Open is null && DueStage is { } due ? RunQueryAsync(due) : RunRoundAsync());
    }

    private async Task RunRoundAsync()
    {
        if (state.Open is null) await OpenAsync();
        if (state.Open is { } round) await CloseAsync(round);
    }

    private async Task OpenAsync()
    {
        int[] clients = await GatherAsync();
        if (await planning.PlanAsync(state, clients) is not { } round)
        {
            await ReplaceAsync(state with { IsSpent = true });
            change.Set();
            return;
        }

        if (options.SecureAggregation && round.Clients.Length > 0)
        {
            round = round with { Sum = await SumMembers.CreateAsync(GrainFactory, round.Clients) };
        }

        arrived.Clear();
        branches.Clear();
        deadline.Begin(state.Working);
        await ReplaceAsync(state with { Open = round });
        attendance.Open(clients, round.Clients);
        deadline.Expect(round.Clients, isResumed: false);
        change.Set();
    }

    /// <summary>Waits for the expected number of clients, and after a while only for the minimum.</summary>
    private async Task<int[]> GatherAsync()
    {
        attendance.BeginWait();
        for (int reported = -1; ; await arrival.WaitAsync(Pause, end.Token))
        {
            int[] clients = attendance.Available(state.Working);
            bool areEnough = clients.Length > 0
                && FederatedSimulation.ClientsOf(clients.Length, options.Fraction) >= options.MinimumClients;
            if (areEnough && attendance.IsComplete(clients.Length, state.Expected, options.Clients)) return clients;
            if (state.Expected is null || attendance.Waited < TimeToReturn || clients.Length == reported) continue;
            reported = clients.Length;
            options.Logger.LogWarning(
                "round {Round} is waiting for clients: {Connected} connected, {Reason}", state.Rounds.Length + 1, reported,
                areEnough ? $"{state.Expected} expected" : $"too few for the minimum of {options.MinimumClients} updates");
        }
    }

    private async Task CloseAsync(OpenRound round)
    {
        if (round.Sum is not null) await SumAsync(round);
        else while (!IsOver(round)) await arrival.WaitAsync(Pause, end.Token);
        isClosing = true;
        try
        {
            while (keeping.Count > 0) await arrival.WaitAsync(Pause, end.Token);
            TrainingState before = state;
            TrainingState after = await aggregation.CloseAsync(
                before, round, arrived, sum, aggregation.NeedsSumAlone ? await SumBranchesAsync(round.Number) : []);
            int[] dropped = [.. round.Clients.Where(client => arrived.GetValueOrDefault(client)?.Hash is null)];
            attendance.Close(dropped);
            after = aggregation.BufferSize is null
                ? after with { Expected = round.Present - dropped.Length }
                : after with { Expected = 0, Working = [.. round.Clients.Where(client => !arrived.ContainsKey(client))] };
            after.Rounds[^1] = after.Rounds[^1] with { Round = after.Rounds[^1].Round with { Late = late } };
            await ReplaceAsync(after);
            late -= after.Rounds[^1].Round.Late;
            change.Set();
            await aggregation.ForgetAsync(before, after, round, arrived);
        }
        finally
        {
            (isClosing, sum) = (false, null);
        }
    }

    /// <summary>Returns what the silos have summed already; what one of them has lost is read from the state instead.</summary>
    private Task<(int[] Clients, long[] Total)[]> SumBranchesAsync(int round) => BranchTotals.CollectAsync(
        GrainFactory, round, branches.Where(one => arrived[one.Key].Hash is not null), aggregation.FirstModel.Length);

    /// <summary>Leads the clients through a secure sum, as far as it comes.</summary>
    private async Task SumAsync(OpenRound round)
    {
        try
        {
            sum = await SumExchange.OpenAsync(round, aggregation.FirstModel.Length, store, options);
            await sum.RunAsync(
                deadline, arrived.ContainsKey,
                () => arrived.Where(static one => one.Value.Hash is not null)
                    .ToDictionary(static one => one.Key, static one => one.Value.NameFor(one.Key)),
                arrival, end.Token);
        }
        catch (Exception error) when (error is InvalidOperationException or InvalidDataException)
        {
            options.Logger.LogWarning("the secure sum of round {Round} has failed: {Reason}", round.Number, error.Message);
        }
    }

    private bool HasEnough(OpenRound round, int more = 0) =>
        arrived.Count + more >= round.Enough && arrived.Values.Count(static update => update.Hash is not null) + more >= round.Enough;

    private bool IsOver(OpenRound round) => HasEnough(round) || deadline.IsOver(round.Clients, arrived.ContainsKey, round.Minimum);
}
