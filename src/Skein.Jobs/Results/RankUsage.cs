using System.Diagnostics;

namespace Skein.Jobs.Results;

/// <summary>The costs of training to one rank.</summary>
internal sealed record RankUsage(
    int Rank, long Samples, double ComputeSeconds, double CommunicationSeconds, long BytesSent, long PeakRssBytes)
{
    /// <summary>Returns the costs of every rank, in order of rank, from this rank's. All ranks call it.</summary>
    public static RankUsage[] Gather(Strategy strategy, TrainingReport report, long bytesSent)
    {
        // Counts stay exact in a double up to 9 PB.
        double[] mine =
        [
            report.Samples, report.ComputeTime.TotalSeconds, report.CommunicationTime.TotalSeconds, bytesSent, ReadPeakBytes(),
        ];
        return [.. strategy.Gather(mine)
            .Select((fields, rank) => new RankUsage(rank, (long)fields[0], fields[1], fields[2], (long)fields[3], (long)fields[4]))];
    }

    /// <summary>Returns this process's largest resident size so far.</summary>
    public static long ReadPeakBytes()
    {
        using Process process = Process.GetCurrentProcess();
        return process.PeakWorkingSet64;
    }
}
