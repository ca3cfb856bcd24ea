namespace Skein.Training.Strategies.Auto;

/// <summary>
/// Detects that local SGD synchronizes too rarely. Averaging models that have stayed close lowers their loss. If it raises the loss
/// instead, the ranks have drifted so far apart that averaging destroys what they have learned. Not thread-safe.
/// </summary>
internal sealed class DriftCheck
{
    // Losses vary a lot between batches, so a rise counts only if it exceeds both a tenth of the loss and three standard errors.
    private const double MinRise = 0.1, MinStandardErrors = 3;
    private const int MinRounds = 8;

    private double rounds;
    private double sumOfRises;
    private double sumOfSquaredRises;
    private double sumOfLosses;

    /// <summary>Records this rank's loss in the step before a synchronization and in the step after it.</summary>
    public void AddRound(double before, double after)
    {
        rounds++;
        sumOfRises += after - before;
        sumOfSquaredRises += (after - before) * (after - before);
        sumOfLosses += Math.Abs(before);
    }

    /// <summary>Returns whether averaging has raised the loss, in the rounds of all ranks so far. Collective.</summary>
    public bool AveragingRaisesLoss(ProcessGroup group)
    {
        Span<double> sums = [rounds, sumOfRises, sumOfSquaredRises, sumOfLosses];
        group.AllReduce(sums);
        (double count, double totalRise, double totalSquaredRise, double totalLoss) = (sums[0], sums[1], sums[2], sums[3]);
        if (count < MinRounds) return false;
        double meanRise = totalRise / count;
        double variance = Math.Max(0, (totalSquaredRise / count) - (meanRise * meanRise));
        double standardError = Math.Sqrt(variance / (count - 1));
        return meanRise > MinRise * totalLoss / count && meanRise > MinStandardErrors * standardError;
    }
}
