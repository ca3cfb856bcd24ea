using System.Numerics.Tensors;
using System.Runtime.InteropServices;
using Skein.Collectives.Primitives;
using Skein.Core;
using Skein.Core.Notices;
using Skein.Federated.Devices;
using Skein.Federated.Devices.Client;
using Skein.Training.CustomLoops;

namespace Skein.Federated.Programs;

/// <summary>
/// Supplies the epochs of a program that is a site of a federation. Before a round's first epoch it loads the shared weights into the
/// model, after the round's last epoch it sends their change, and at the end it loads the final weights.
/// </summary>
/// <remarks>
/// Epochs have the federation's numbers, so a site that joins late, is restarted or is not selected skips some. The loop's position follows
/// those numbers, because the shuffles and the other random numbers derive from it.
/// </remarks>
internal sealed class SiteRounds(LoopJob job, LoopSite site, FederatedClientOptions options, int requestedEpochs) : LoopSource<int>
{
    // These exist once the site has joined.
    private FederatedClientOptions recorded = null!;
    private WeightsPlan plan = null!;
    private SiteModel model = null!;
    private SiteMemory memory = null!;
    private RoundExchange? exchange;

    // The open round, the epochs that the program has begun in it, and the model's vector at its start.
    private LocalRound? round;
    private int epochsBegun;
    private float[] start = [];

    // The samples of all the round's epochs so far, and the batch that was counted last.
    private double samples;
    private (long LogicalTime, int Draws) countedBatch = (-1, 0);

    // The weight of the latest update; 0 before the first.
    private int sentSamples;

    /// <summary>Whether the program is inside a round, so that its steps become part of an update.</summary>
    public bool IsInRound => round is not null;

    private bool HasBegunRound => start.Length > 0;

    public override bool MoveTo(LoopLevel level)
    {
        if (!site.Run(Advance)) return false;
        long epoch = ((long)(round!.Round - 1) * plan.LocalEpochs) + epochsBegun++;
        level.MoveTo(epoch, level.Samples);
        job.Position.TrainedPasses = Math.Max(job.Position.TrainedPasses, (int)epoch);
        level.Length = (long)plan.Rounds * plan.LocalEpochs;
        return true;
    }

    public override bool TryRead(LoopLevel level, out int item)
    {
        item = (int)level.Index;
        return true;
    }

    /// <summary>Adds the current batch to the round's samples, once, however many losses the program computes from it.</summary>
    /// <param name="weight">The weight that the program has given its loss, or null.</param>
    public void CountBatch(double? weight)
    {
        if (job.Position.BatchSizes is not { } sizes)
        {
            samples += weight ?? 1;
            if (weight is not null) return;
            job.Warn("the loop does not see this program's batches, so the federation weights this site by its steps instead of its "
                + "samples: get the batches from loop.Batches or loop.Batch, or pass their size to Step as weight");
            return;
        }

        (long, int) batch = (job.Position.LogicalTime, job.Position.Current.Draws);
        // Tokens or pixels would soon exceed the weight that a secure sum can hold.
        if (weight is not null) job.Inform("the federation weights this site by its samples, and not by the weight that Step gets");
        if (batch != countedBatch) samples += sizes.Global;
        countedBatch = batch;
    }

    /// <summary>
    /// Refuses a <c>break</c> before the last epoch. The site could go on with empty updates instead, but those would dilute a private or
    /// robust average, and reveal the other sites' updates in a secure sum.
    /// </summary>
    public override void Complete(LoopLevel level)
    {
        if (round is null || job.HasEnded || job.IsExceptionInFlight) return;
        bool wasLastEpoch = round.Round >= plan.Rounds && epochsBegun == plan.LocalEpochs;
        if (wasLastEpoch && !site.Run(Advance)) return;
        site.Fail(new FederatedException(
            $"the program has left loop.Epochs in round {round.Round} of {plan.Rounds}, but the coordinator decides when training ends: "
            + "remove the early stop, and start this site again to rejoin"));
    }

    public override void Dispose()
    {
        round = null;
        exchange?.Dispose();
        base.Dispose();
    }

    /// <summary>Prepares the next epoch, which may have to wait for a round. Returns false at the end of the federation.</summary>
    private bool Advance()
    {
        if (round is not null && epochsBegun < plan.LocalEpochs) return true;
        exchange ??= Join();
        if (round is not null) SendUpdate(exchange, round);
        round = exchange.Receive();
        if (round is null) Finish(exchange);
        else BeginRound(round);
        return round is not null;
    }

    /// <summary>Checks the model against the coordinator's weights and the other sites, before any file changes.</summary>
    private RoundExchange Join()
    {
        recorded = options with { Sent = options.Sent ?? new(options) };
        FederationInfo info = FederationInfo.FetchAsync(recorded).Block();
        plan = WeightsPlan.Parse(info.Description) ?? throw new FederatedException(LoopSite.NeedsWeights(options.Server));
        new JobSchema(options.Schema).Check(info);
        PolicyGuard.CheckRunAsync(recorded, info).Block();
        model = new SiteModel(plan, job.Models);
        model.CheckRoles(info.Roles);
        if (model.FindOtherFrozenValues() is { } name)
        {
            throw new FederatedException(
                $"'{name}' is not trained, so it is never sent, but its values at this site differ from the coordinator's --weights: load "
                + "that file into the model before the loop, with model.load or SafeTensors.Load");
        }

        // Another site may propose its roles at the same moment.
        if (info.Roles.Count == 0) model.CheckRoles(FederationInfo.FetchAsync(recorded with { Roles = model.Roles }).Block().Roles);
        var client = new DeviceClient(recorded with { Run = info.Run });
        site.IsAccepted = true;
        ReportPlan(info);
        memory = new SiteMemory(job, client.State);
        return new RoundExchange(client, model.Weights.Signature, model.Weights.Length);
    }

    private void ReportPlan(FederationInfo info)
    {
        if (info.WasFinished)
        {
            job.Warn("the coordinator's training has already finished, so this program only gets its weights: ask for a --new-run");
            return;
        }

        ReportEpochs();
        if (info.DrownsModel) job.Warn(FederationInfo.NoiseWarning);
        HostProcess.WriteLine("the model fits the coordinator's weights; waiting for a round");
    }

    private void FetchPlanAgain()
    {
        FederationInfo info = FederationInfo.FetchAsync(recorded).Block();
        plan = WeightsPlan.Parse(info.Description) ?? plan;
        ReportEpochs();
    }

    private void ReportEpochs()
    {
        if (requestedEpochs == (long)plan.Rounds * plan.LocalEpochs) return;
        job.Inform($"the program asks for {Plural.Count(requestedEpochs, "epoch")}, but the coordinator decides, and runs "
            + $"{Plural.Count(plan.Rounds, "round")} of {Plural.Count(plan.LocalEpochs, "epoch")}");
    }

    private void BeginRound(LocalRound next)
    {
        // A restarted coordinator may have added rounds.
        if (next.Round > plan.Rounds) FetchPlanAgain();
        if (!HasBegunRound && next.Round > 1)
        {
            job.Inform(memory.TryRestore(next.Round)
                ? $"this site continues in round {next.Round}, with its saved optimizer, scheduler and ExtraState"
                : $"this site begins in round {next.Round}, but its optimizer and scheduler start from their beginning");
        }

        model.Weights.Write(next.Parameters);
        // The model may hold the weights in less precision, and that rounding is no part of the update.
        start = model.Weights.Read();
        epochsBegun = 0;
        samples = 0;
    }

    private void SendUpdate(RoundExchange rounds, LocalRound trained)
    {
        if (samples == 0)
        {
            throw new FederatedException(
                $"the program has trained on no sample in round {trained.Round}: give the site data, and call loop.Step in every epoch");
        }

        if (model.FindOtherFrozenValues() is { } name)
        {
            throw new FederatedException(
                $"round {trained.Round} has changed '{name}', which was frozen when the loop began, and is not shared with other sites: "
                + "keep it constant, and call eval() on a frozen normalization layer after each train(). To train it instead, unfreeze it "
                + "before the loop at all sites, and restart the coordinator with --new-run");
        }

        // Running statistics travel as they are, and not as a change.
        float[] change = model.Weights.Read();
        Span<float> ofParameters = change.AsSpan(0, model.Weights.TrainableLength);
        TensorPrimitives.Subtract(ofParameters, start.AsSpan(0, ofParameters.Length), ofParameters);
        model.Weights.CheckRange(change, trained.Round);

        memory.Save(trained.Round);
        sentSamples = (int)Math.Clamp(Math.Round(samples / plan.LocalEpochs), 1, int.MaxValue);
        // The program's steps and learning rate stay at the site, so the update has placeholders for them.
        rounds.Send(new ClientUpdate(trained.Client, sentSamples, Steps: 1, LearningRate: 1, change));
        HostProcess.WriteLine($"round {trained.Round}/{plan.Rounds}: trained on {Plural.Count(sentSamples, "sample")}");
    }

    private void Finish(RoundExchange rounds)
    {
        float[] weights = rounds.FinalWeights!;
        // A site that was restarted after its last round may still save a registered model.
        if (!HasBegunRound) memory.TryRestore(round: int.MaxValue);
        model.Weights.Write(weights);
        site.Report(new SiteReport
        {
            Client = rounds.Client.Client!.Value,
            Samples = sentSamples,
            Rounds = rounds.AcceptedRounds,
            Checksum = CoordinatorConnection.HashOf(MemoryMarshal.AsBytes(weights.AsSpan())),
            Statement = rounds.Client.Statement,
            Spending = rounds.Client.Spending,
        });
    }
}
