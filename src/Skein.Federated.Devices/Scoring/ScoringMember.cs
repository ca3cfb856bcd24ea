using Google.Protobuf;
using Microsoft.Extensions.Logging;
using Skein.Federated.Devices.Client;

namespace Skein.Federated.Devices.Scoring;

/// <summary>Answers a coordinator's queries about held-out rows. It owns none of its arguments.</summary>
internal sealed class ScoringMember(
    CoordinatorConnection coordinator, DeviceState state, PolicyGuard policy, FederatedClientOptions options, IHeldOutScorer? scorer,
    CompactScorer? compactScorer, int length, int statisticsLength, PersonalTerms? personal = null)
{
    /// <summary>The number of the first query: far from those of the column statistics, which count down from -1.</summary>
    public const int FirstQuery = -1_000_000;

    private const double LossUnit = 1 << 20, LargestMeanChange = 1000;

    // The losses of the last comparison's two models, one of which is the best in the next.
    private Dictionary<string, (double Loss, long Rows)> losses = [];
    private (string Hash, float[]? Parameters) latest;

    /// <summary>The site's own program, whose validation loss answers a comparison; null for any other device.</summary>
    public IProgramTrainer? Program { get; set; }

    /// <summary>Returns a model if it was the last to be measured, which saves the next round its download.</summary>
    public float[]? Find(string hash) => latest.Hash == hash ? latest.Parameters : null;

    /// <exception cref="FederatedException">The device's policy refuses exact sums, or the query does not fit its model.</exception>
    public Task AnswerAsync(ScoringTask task, PrivacyPlan? plan, CancellationToken cancellationToken) =>
        task.HasCompactQuery ? AnswerCompactlyAsync(task, plan, cancellationToken) : AnswerExactlyAsync(task, cancellationToken);

    private async Task AnswerCompactlyAsync(ScoringTask task, PrivacyPlan? plan, CancellationToken cancellationToken)
    {
        if (compactScorer is null) return;
        var query = CompactQuery.Parse(task.CompactQuery.Span);
        TrainingTask round = NoisyAnswer.AsRound(task.Round, task.ToByteArray(), query.Length, query.Noise, task.Sum);
        Release? cost;
        try
        {
            cost = policy.Check(round, plan, isPaid: NoisyAnswer.IsStored(round, query.Noise, state));
        }
        catch (FederatedException refusal)
        {
            // A device whose budget covered the training must still get the model.
            options.Logger.LogWarning("the score leaves this device out, because {Reason}", refusal.Message);
            return;
        }

        if (await DownloadAsync(task.Best, cancellationToken).ConfigureAwait(false) is not { } parameters) return;
        long[] exact = await compactScorer(parameters, query, cancellationToken).ConfigureAwait(false);
        await SumMember.AnswerAsync(coordinator, round, state.Identity, options, Protect, cancellationToken).ConfigureAwait(false);

        long[] Protect(int members)
        {
            policy.Charge(cost);
            return NoisyAnswer.Protect(exact, round, query.Noise, members, state);
        }
    }

    private async Task AnswerExactlyAsync(ScoringTask task, CancellationToken cancellationToken)
    {
        var round = new TrainingTask
        {
            Round = task.Round,
            Model = CoordinatorConnection.HashOf(task.ToByteArray()) + personal?.InitialHead,
            Length = task.Length,
            Protection = new Protection { Sum = task.Sum },
        };
        policy.Approve(round);
        if (await ComputeAsync(task, cancellationToken).ConfigureAwait(false) is not { } answer) return;
        if (answer.Length != task.Length)
        {
            throw new FederatedException(
                $"the coordinator asks for {task.Length} held-out sums, not {answer.Length}: use the same version of Skein");
        }

        if (task.Stage == ScoringStage.Normalization) options.Sent!.NormalizationQuery = task.Round;
        await SumMember.AnswerAsync(coordinator, round, state.Identity, options, _ => [.. answer, 1], cancellationToken)
            .ConfigureAwait(false);
    }

    /// <returns>The answer; null if the query is over, and its model gone.</returns>
    private async Task<long[]?> ComputeAsync(ScoringTask task, CancellationToken cancellationToken)
    {
        if (Program is { ReportsLoss: true } && task.Stage == ScoringStage.Comparison)
        {
            if (await DownloadAsync(task.Latest, cancellationToken).ConfigureAwait(false) is not { } shared) return null;
            // A site without a loss stays out of the sum, because its zeros would help to expose the losses of the others.
            (double Loss, long Samples)? reported = await Program.ValidateAsync(shared, cancellationToken).ConfigureAwait(false);
            return reported is { } local ? PooledLoss.Encode(local.Loss, local.Samples) : null;
        }

        if (scorer is null) return null;
        if (task.Stage == ScoringStage.Normalization)
        {
            if (statisticsLength == 0) throw new FederatedException("the coordinator asks for running statistics, but the run shares none");
            if (await DownloadAsync(task.Latest, cancellationToken).ConfigureAwait(false) is not { } averaged) return null;
            return await scorer.MeasureStatisticsAsync(averaged, cancellationToken).ConfigureAwait(false);
        }

        if (task.Stage != ScoringStage.Comparison)
        {
            if (await DownloadAsync(task.Best, cancellationToken).ConfigureAwait(false) is not { } best) return null;
            var query = new HeldOutQuery(task.Stage == ScoringStage.Score ? [.. task.Settings] : null, task.WithTrainingRows, task.Length);
            return await scorer.CountAsync(best, query, cancellationToken).ConfigureAwait(false);
        }

        if (task.HasStatistics) await ReplaceStatisticsAsync(task.Statistics, cancellationToken).ConfigureAwait(false);
        string[] models = [task.Best, task.Latest];
        losses = losses.Where(known => models.Contains(known.Key)).ToDictionary();
        // A model that is already here comes first, before a download displaces it.
        foreach (string hash in models.OrderBy(hash => Find(hash) is null).Where(hash => !losses.ContainsKey(hash)))
        {
            if (await DownloadAsync(hash, cancellationToken).ConfigureAwait(false) is not { } parameters) return null;
            losses[hash] = await scorer.ValidateAsync(parameters, cancellationToken).ConfigureAwait(false);
        }

        // Only the difference is sent: two sums of the same model's loss would reveal the loss of a site that is in only one of them.
        (double loss, long rows) = losses[task.Latest];
        double limit = LargestMeanChange * rows, change = double.MinNumber(loss - losses[task.Best].Loss, limit);
        return [(long)(Math.Max(change, -limit) * LossUnit), rows];
    }

    // If the device has missed the measured model, the result has another hash than the latest one, which is then downloaded.
    private async Task ReplaceStatisticsAsync(string hash, CancellationToken cancellationToken)
    {
        if (latest.Parameters is not { } known) return;
        float[]? measured = await coordinator.DownloadAsync(hash, statisticsLength, null, cancellationToken).ConfigureAwait(false);
        if (measured is null) return;
        float[] vector = [.. known.AsSpan(0, length - statisticsLength), .. measured];
        latest = (CoordinatorConnection.HashOf(MemoryMarshal.AsBytes(vector.AsSpan())), vector);
    }

    private async Task<float[]?> DownloadAsync(string hash, CancellationToken cancellationToken)
    {
        latest = (hash, Find(hash) ?? await coordinator.DownloadAsync(hash, length, null, cancellationToken).ConfigureAwait(false));
        return latest.Parameters;
    }
}
