using Skein.Training.Reports;

namespace Skein.Training.Elastic;

/// <summary>Statistics of an elastic run: the ranks that failed or joined, the steps repeated, recovery times and goodput.</summary>
/// <param name="Generations">The generations (periods with one set of ranks), in order.</param>
internal sealed record ElasticReport(IReadOnlyList<TrainingGeneration> Generations)
{
    /// <summary>The number of ranks that failed.</summary>
    public int MembersLost => Generations.Sum(static generation => generation.Lost);

    /// <summary>The number of ranks that joined after the start.</summary>
    public int MembersJoined => Generations.Sum(static generation => generation.Joined);

    /// <summary>The number of completed steps that were lost to failures and had to be repeated.</summary>
    public long StepsLost => Generations.Sum(static generation => generation.StepsLost);

    /// <summary>
    /// The recovery time of each failure: from the last step completed before it (or the start of training) to the end of the first step
    /// after it.
    /// </summary>
    public IReadOnlyList<TimeSpan> Recoveries
    {
        get
        {
            var recoveries = new List<TimeSpan>();
            DateTime previousStepTime = Generations.Count > 0 ? Generations[0].Time : default;
            bool hasLostRank = false;
            foreach (TrainingGeneration generation in Generations)
            {
                hasLostRank |= generation.Lost > 0;
                if (generation is not { First: { } first, Last: { } last }) continue;
                if (hasLostRank) recoveries.Add(first.Time - previousStepTime);
                previousStepTime = last.Time;
                hasLostRank = false;
            }

            return recoveries;
        }
    }

    /// <summary>
    /// The run's overall throughput as a fraction of its throughput while the most ranks were training. It is 1 if no rank fails,
    /// leaves or joins, and NaN if there were too few steps to measure.
    /// </summary>
    public double Goodput
    {
        get
        {
            TrainingGeneration[] stepped = [.. Generations.Where(static generation => generation.First is not null)];
            if (stepped.Length == 0) return double.NaN;
            int maxWorldSize = stepped.Max(static generation => generation.WorldSize);
            var fullSizeSpans = stepped.Where(generation => generation.WorldSize == maxWorldSize)
                .Select(static generation => MeasureSpan(generation.First!, generation.Last!)).ToArray();
            double fullThroughput = fullSizeSpans.Sum(static span => span.Samples) / fullSizeSpans.Sum(static span => span.Seconds);
            (double samples, double seconds) = MeasureSpan(stepped[0].First!, stepped[^1].Last!);
            return samples / seconds / fullThroughput;

            static (double Samples, double Seconds) MeasureSpan(StepMark from, StepMark to) =>
                (to.Samples - from.Samples, (to.Time - from.Time).TotalSeconds);
        }
    }
}
