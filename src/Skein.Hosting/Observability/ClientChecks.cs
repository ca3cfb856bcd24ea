namespace Skein.Hosting.Observability;

/// <summary>Finds clients of a federated training whose updates are not like the others'.</summary>
internal static class ClientChecks
{
    // Of clients with different data the steps differ by less.
    private const double Larger = 4;
    private const int FewestRounds = 3;
    private const double MostlyOne = 0.8;

    public static IEnumerable<Finding> Find(IReadOnlyList<StepLine> rounds)
    {
        StepLine[] odd =
            [.. rounds.Where(static round => round is { LargestUpdateTimesMedian: >= Larger, LargestUpdateClient: not null })];
        if (odd.Length < FewestRounds) yield break;
        var client = odd.GroupBy(static round => round.LargestUpdateClient!.Value).MaxBy(static rounds => rounds.Count())!;
        if (client.Count() < FewestRounds || client.Count() < MostlyOne * odd.Length) yield break;
        yield return new Finding(
            "poisoned-client",
            $"the per-step update of client {client.Key} is {client.Average(static round => round.LargestUpdateTimesMedian!.Value):0.#} "
            + $"times as large as the median client's, in {client.Count()} rounds",
            $"check the data and program of client {client.Key}; use robust aggregation (--strategy median, trimmed-mean or krum), or clip "
            + "each client's update (--privacy clients)")
        {
            Rank = client.Key,
            SinceStep = client.First().Round,
        };
    }
}
