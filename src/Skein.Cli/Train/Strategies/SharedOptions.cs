using System.CommandLine;

namespace Skein.Cli.Train.Strategies;

/// <summary>The options that several strategies take, beside those of compression.</summary>
internal static class SharedOptions
{
    public static readonly Option<string?> Precision = NewOption.Text(
        "--precision", "P", "Compute precision: fp32, or bf16 with fp32 master weights [default: fp32]");

    public static readonly Option<string?> Transport = NewOption.Text(
        "--transport", "T", "Transport between ranks: auto, tcp, shm (shared memory) or mpi [default: auto]");

    public static readonly Option<string?> Algorithm = NewOption.Text(
        "--algorithm", "A", "All-reduce algorithm: auto, ring, halving-doubling, tree or hierarchical [default: auto]");

    public static readonly Option<double?> BucketMib = NewOption.Number<double?>(
        "--bucket-mib", "M", "Maximum gradient bucket size in MiB [default: 25]");
}
