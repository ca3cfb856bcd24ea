using Skein.Collectives;

namespace Skein.Training;

/// <summary>
/// Finds out whether local steps are too long. Averaging models that have stayed close lowers their loss. If it raises the loss instead,
/// the ranks have drifted so far apart that averaging destroys what they have learned. Not thread-safe.
/// </summary>
internal sealed class DriftCheck
{
    // Batches differ a lot in their loss, so a rise must be large, and far beyond its standard error.
    private const double MinRise = 0.1, MinStandardErrors = 3;
    private const int MinRounds = 8;

    private double rounds;
    private double sumOfRises;
    private double sumOfSquaredRises;
    private double sumOfLosses;

    /// <summary>Counts a round, with this rank's loss in the steps before and after its synchronization.</summary>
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
        double count = sums[0];
        if (count < MinRounds) return false;
        double rise = sums[1] / count;
        double variance = Math.Max(0, (sums[2] / count) - (rise * rise));
        return rise > MinRise * sums[3] / count && rise > MinStandardErrors * Math.Sqrt(variance / (count - 1));
    }
}
