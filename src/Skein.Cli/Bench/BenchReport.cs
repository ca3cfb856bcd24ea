namespace Skein.Cli.Bench;

/// <summary>
/// The measurements of one size: times in seconds, bandwidths in bytes per second as NCCL's tests define them; how an all-reduce went
/// through memory that the ranks share, and how far apart this host's cores were just after.
/// </summary>
internal sealed record BenchResult(
    long Bytes,
    double MedianSeconds,
    double P99Seconds,
    double AlgorithmBandwidth,
    double BusBandwidth,
    int Iterations,
    bool Correct,
    string? Algorithm,
    string? Path,
    double? CoreRoundTripSeconds);

/// <summary>The output of <c>skein bench</c>.</summary>
/// <remarks>
/// <c>path</c> names the variant of <c>direct</c> that ran. Without <c>--iterations</c>, timing starts after the JIT's warm-up.
/// </remarks>
internal sealed record BenchReport(
    string Collective,
    int WorldSize,
    string Dtype,
    string Transport,
    string? Algorithm,
    string Buffers,
    IReadOnlyList<BenchResult> Results)
{
    public string ForPeople() => string.Join(Environment.NewLine,
    [
        $"{Collective}, {WorldSize} ranks, {Dtype}, {Transport}, {Buffers} buffers",
        "       bytes       median          p99  algorithm GB/s  bus GB/s  cores apart  path",
        .. Results.Select(static result => $"{result.Bytes,12:N0} {result.MedianSeconds * 1e6,9:N1} µs {result.P99Seconds * 1e6,9:N1} µs"
            + $" {result.AlgorithmBandwidth / 1e9,15:F2} {result.BusBandwidth / 1e9,9:F2} {FormatRoundTrip(result),12}"
            + $"  {result.Algorithm}{(result.Path is null ? "" : ", " + result.Path)}".TrimEnd()
            + (result.Correct ? "" : "  WRONG RESULT")),
    ]);

    private static string FormatRoundTrip(BenchResult result) => result.CoreRoundTripSeconds is { } seconds ? $"{seconds * 1e9:N0} ns" : "";
}
