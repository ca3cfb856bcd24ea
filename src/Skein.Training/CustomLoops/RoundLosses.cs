namespace Skein.Training.CustomLoops;

/// <summary>
/// Gives <see cref="DistributedLoop.Step"/> a loss that is the same on all ranks under local SGD, so that they all decide alike by it. That
/// loss is the mean over all ranks' steps of the last round. It is renewed only at steps in which the ranks communicate anyway: at the end
/// of a round, and at the first step of a loop.
/// </summary>
internal sealed class RoundLosses(LoopJob job, LoopNegotiator negotiator)
{
    // The losses of each optimizer that the program has passed to Step, in the current generation.
    private readonly Dictionary<int, Round> rounds = [];
    private LoopGeneration? generation;

    /// <summary>Takes a step, and returns the loss for the program. Collective if the step is.</summary>
    /// <param name="step">Takes the step, and returns its loss.</param>
    /// <param name="optimizer">The index of the step's optimizer.</param>
    /// <param name="weight">The weight that the program has given its loss; or null.</param>
    public float Run(Func<float> step, int optimizer, double? weight)
    {
        if (job.Generation.State is null || job.Position.IsFastForwarding || !negotiator.CanNegotiate || !job.LocalSteps.AreActive)
        {
            rounds.Clear();
            return ReplaceNaN(step());
        }

        Round round = FindRound(optimizer);
        bool isDue = round.Mean is null || !job.Position.Current.HasTrained || job.LocalSteps.DoesStepCommunicate(optimizer);
        float loss = step();
        int samples = job.Position.BatchSizes?.Local ?? 1;
        round.Add(loss, samples == 0 ? 0 : weight ?? samples);
        try
        {
            // As a comparison, the exchange is never mistaken for a Mean of the program on a rank that has skipped the step.
            var proposal = new LoopProposal(LoopOperation.Compare, ToSubject(optimizer), round.Weight, round.Sum);
            if (isDue && negotiator.CanNegotiate && negotiator.Negotiate(proposal)) EndRound(round);
        }
        catch (SkeinException error)
        {
            job.HandleFailure(error);
        }

        return round.Mean ?? ReplaceNaN(loss);
    }

    /// <summary>Adopts the loss of a round whose last step this rank has skipped.</summary>
    public void ShadowOperation(LoopProposal selected)
    {
        if (selected is not { Operation: LoopOperation.Compare, Subject: > 0 }) return;
        EndRound(FindRound(selected.Subject - ToSubject(0)));
    }

    // A comparison of batches has the subject 0.
    private static int ToSubject(int optimizer) => optimizer - LoopModels.AllOptimizers + 1;

    // A step without effect returns this rank's own loss, which may be NaN if it has no weight.
    private float ReplaceNaN(float loss) => negotiator.CanNegotiate || float.IsFinite(loss) ? loss : 0;

    private Round FindRound(int optimizer)
    {
        if (generation != job.Generation) rounds.Clear();
        generation = job.Generation;
        if (!rounds.TryGetValue(optimizer, out Round? round)) rounds[optimizer] = round = new Round();
        return round;
    }

    private void EndRound(Round round)
    {
        double sum = 0;
        foreach (LoopProposal proposal in negotiator.Proposals) sum += negotiator.IsParticipant(proposal) ? proposal.Value : 0;
        double weight = negotiator.SumWeights();
        round.End(weight > 0 ? (float)(sum / weight) : round.Mean ?? 0);
    }

    private sealed class Round
    {
        /// <summary>The mean loss of the previous round; null before the first one has ended.</summary>
        public float? Mean { get; private set; }

        /// <summary>The weighted sum of this rank's losses since then.</summary>
        public double Sum { get; private set; }

        public double Weight { get; private set; }

        public void Add(float loss, double weight)
        {
            if (weight == 0) return;
            Sum += loss * weight;
            Weight += weight;
        }

        public void End(float mean)
        {
            Mean = mean;
            Sum = 0;
            Weight = 0;
        }
    }
}
