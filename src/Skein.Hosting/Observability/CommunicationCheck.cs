namespace Skein.Hosting.Observability;

/// <summary>Judges whether all ranks of a run wait for the network, and lists the remedies that its strategy accepts.</summary>
internal sealed class CommunicationCheck(RunRecord run, StepReplay replay)
{
    private const double MinSeconds = 0.5;
    private const double MinGain = 0.05;

    // Shares of the time. The stages of a pipeline wait for each other by design.
    private const double NotableShare = 0.25, NotableShareOfStages = 0.75, MaxShare = 0.5;

    // Seconds per step. On one host, the messages of a tiny model can take much of a step, but not this long.
    private const double NotableWait = 0.002;

    // Parameter servers record neither their calls nor their waits for a core, so only a longer wait points to the network.
    private const double LongWait = 0.025;

    // A collective stalls while any of its ranks lacks a core, but the stalls of many ranks overlap.
    private const int StallingRanks = 4;

    private readonly CollectiveCost? cost = CollectiveCost.Of(run.Recordings);
    private readonly double seconds = replay.CommunicationSeconds;

    private double Share => seconds / replay.Seconds;

    private double WaitPerStep => seconds / (replay.Width * replay.Lines[0].Length);

    /// <summary>Returns a finding if the ranks wait much, and nothing but communication explains that; otherwise null.</summary>
    public Finding? Find()
    {
        if (!WaitsMuch() || FindOtherReason() is not null) return null;
        Remedy[] all = [.. ListRemedies().Select(way => new Remedy(way.What, replay.Gain(static line => line.OwnSeconds, way.Left)))];
        // Compression gains nothing where the latency takes the time.
        Remedy[] remedies = [.. all.Where(static remedy => remedy.ExpectedGain >= MinGain).DefaultIfEmpty(all[^1])];
        return new Finding(
            "communication-bound",
            $"all ranks spend at least {Share:0%} of the time on communication that does not overlap with computation{DescribeCost()}",
            $"{remedies[0].What}; or one of the other remedies")
        {
            Phase = "communication",
            SinceStep = replay.Lines[0][0].Step,
            CostSeconds = seconds,
            ExpectedGain = remedies[0].ExpectedGain,
            Remedies = remedies,
        };
    }

    /// <summary>Returns a note if the ranks wait much, but the network may not be the reason; otherwise null.</summary>
    public string? DescribeDoubt() => WaitsMuch() && FindOtherReason() is { } reason
        ? $"all ranks waited for communication for {Share:0%} of the time, because of the network or of {reason}"
        : null;

    private bool WaitsMuch()
    {
        if (seconds < MinSeconds || Share < (replay.DividesModel ? NotableShareOfStages : NotableShare)) return false;
        bool spansHosts = run.Recordings.DistinctBy(static rank => rank.Host).Count() > 1;
        if (spansHosts || WaitPerStep >= NotableWait) return true;
        return cost is not null && (cost.HasLargeCalls || Share >= MaxShare);
    }

    private string? FindOtherReason()
    {
        double[] coreWaits = [.. replay.CoreWaits.Select(static rank => rank.Share).OrderDescending()];
        bool transfersAreTimed = cost is { HasLargeCalls: true } && coreWaits[^1] <= SpeedChecks.CoreWaitShare;
        if (!transfersAreTimed && Share - coreWaits.Take(StallingRanks).Sum() < NotableShare) return "busy CPU cores";
        if (replay.DividesModel) return "the pipeline's schedule";
        return cost is null && WaitPerStep < LongWait ? "the processes that answer them" : null;
    }

    private string DescribeCost() => cost is { HasLargeCalls: true }
        ? $"; a collective has a latency of {cost.Latency * 1e6:0} µs and a bandwidth of {SpeedChecks.Rate(cost.BytesPerSecond)}"
        : $", {WaitPerStep * 1e3:0.0} ms per step";

    /// <summary>Lists each remedy with the share of the communication that it would leave.</summary>
    private IEnumerable<(string What, double Left)> ListRemedies()
    {
        RunMethods methods = run.Methods;
        if (cost is not null && methods is { Strategy: "ddp" or "local-sgd", Compression: null })
        {
            yield return ("compress to 16 bits (--compression bf16)", cost.Left(1, 0.5));
            yield return ("compress to 8 bits (--compression int8)", cost.Left(1, 0.25));
        }

        if (methods.Strategy == "ddp")
        {
            string instead = methods.Compression is null ? "" : ", without --compression";
            yield return ($"across hosts, let Skein choose the compression and local steps (--strategy auto{instead})", 0.25);
            yield return ("synchronize only every eighth step (--strategy local-sgd --local-steps 8)", 0.125);
        }

        if (methods.Strategy == "local-sgd") yield return ("double the steps between synchronizations (--local-steps)", 0.5);
        yield return ("double the batch size (--batch-size)", 0.5);
        if (methods.Strategy != "ddp") yield return ("use links with twice the bandwidth and half the latency", 0.5);
    }
}
