using System.CommandLine;
using Skein.Collectives;
using Skein.Collectives.Primitives;
using Skein.Core.Units;

namespace Skein.Cli.Bench;

/// <summary>The checked options of <c>skein bench</c>.</summary>
internal sealed record BenchOptions
{
    public const string Ordinary = "ordinary";
    public const string Shared = "shared";

    private static readonly string[] Collectives = ["allreduce", "allgather", "reducescatter", "broadcast", "alltoall", "sendrecv"];

    private static readonly Dictionary<string, ElementType> Types = new()
    {
        ["float32"] = ElementType.Float32,
        ["float64"] = ElementType.Float64,
        ["float16"] = ElementType.Float16,
        ["bfloat16"] = ElementType.BFloat16,
        ["int32"] = ElementType.Int32,
        ["int64"] = ElementType.Int64,
        ["uint8"] = ElementType.UInt8,
    };

    // Optional, or the parser would demand it of skein bench train too.
    internal static readonly Argument<string?> CollectiveSyntax = new("COLLECTIVE")
    {
        Description = $"Collective to benchmark: {string.Join(", ", Collectives)}",
        Arity = ArgumentArity.ZeroOrOne,
    };

    private static readonly Option<int> ProcessesSyntax = new("-n", "--processes")
    {
        HelpName = "N",
        Description = "Number of processes to start",
        DefaultValueFactory = _ => 2,
    };

    private static readonly Option<string> SizesSyntax = NewOption.WithDefault(
        "--sizes", "S", "Comma-separated message sizes per rank", "4KiB,64KiB,1MiB,16MiB,100MiB");
    private static readonly Option<string> TypeSyntax = NewOption.WithDefault(
        "--dtype", "T", $"Element type: {string.Join(", ", Types.Keys)}", "float32");
    private static readonly Option<string?> TransportSyntax = NewOption.Text(
        "--transport", "T", "Transport between ranks: auto, tcp, shm (shared memory) or mpi [default: auto]");
    private static readonly Option<string?> AlgorithmSyntax = NewOption.Text(
        "--algorithm", "A", "All-reduce algorithm: auto, ring, halving-doubling, tree, hierarchical, direct or bruck [default: auto]");
    private static readonly Option<int?> IterationsSyntax = NewOption.Number<int?>(
        "--iterations", "I", "Number of timed calls per size [default: depends on the size]");
    private static readonly Option<string> BuffersSyntax = NewOption.WithDefault(
        "--buffers", "B", "Where buffers are allocated: ordinary (private memory) or shared (memory shared between ranks)", Ordinary);
    private static readonly Option<bool> CalibrateSyntax = NewOption.Flag(
        "--calibrate", "Benchmark every all-reduce algorithm and save the fastest for each size; --algorithm auto then uses the results");

    public required string Collective { get; init; }

    public required int Processes { get; init; }

    /// <summary>True when that number was written on the command line.</summary>
    public required bool ProcessesWritten { get; init; }

    public required IReadOnlyList<long> Sizes { get; init; }

    public required ElementType Type { get; init; }

    public required string TypeName { get; init; }

    public TransportKind? Transport { get; init; }

    public AllReduceAlgorithm? Algorithm { get; init; }

    public int? Iterations { get; init; }

    public required bool SharedBuffers { get; init; }

    public required bool Calibrate { get; init; }

    public required bool Json { get; init; }

    public static Command Syntax(Func<BenchOptions, Task<int>> run) => NewCommand.Of(
        "bench", "Benchmark training, or a collective between local processes",
        [
            CollectiveSyntax, ProcessesSyntax, SizesSyntax, TypeSyntax, TransportSyntax, AlgorithmSyntax, IterationsSyntax, BuffersSyntax,
            CalibrateSyntax, BenchTrainCommand.Create(),
        ],
        Read, (options, _) => run(options));

    internal static BenchOptions Read(ParseResult parsed)
    {
        string collective = parsed.GetValue(CollectiveSyntax)
            ?? throw new UsageException($"skein bench needs train, or a collective: {string.Join(", ", Collectives)}");
        Usage.OneOf("collective", collective, Collectives);
        string typeName = Usage.OneOf("--dtype", parsed.GetRequiredValue(TypeSyntax), Types.Keys);
        string buffers = Usage.OneOf("--buffers", parsed.GetRequiredValue(BuffersSyntax), [Ordinary, Shared]);
        bool calibrate = parsed.GetValue(CalibrateSyntax);
        if (calibrate && collective != "allreduce") throw new UsageException($"--calibrate applies only to allreduce, not to {collective}");
        if (parsed.GetValue(IterationsSyntax) is { } iterations) Usage.AtLeast(IterationsSyntax.Name, iterations, 1);
        ElementType type = Types[typeName];
        return new BenchOptions
        {
            Collective = collective,
            Processes = Usage.AtLeast(parsed, ProcessesSyntax, 1),
            ProcessesWritten = parsed.IsWritten(ProcessesSyntax),
            Sizes = [.. parsed.GetRequiredValue(SizesSyntax).Split(',').Select(size => ParseSize(size.Trim(), typeName, type.Size()))],
            Type = type,
            TypeName = typeName,
            Transport = parsed.GetValue(TransportSyntax) is { } transport ? OptionNames.ParseTransport(transport) : null,
            Algorithm = parsed.GetValue(AlgorithmSyntax) is { } algorithm ? OptionNames.ParseAlgorithm(algorithm) : null,
            Iterations = parsed.GetValue(IterationsSyntax),
            SharedBuffers = buffers == Shared,
            Calibrate = calibrate,
            Json = parsed.GetValue(CommonOptions.Json),
        };
    }

    private static long ParseSize(string text, string typeName, int elementSize)
    {
        long size = Quantity.ParseBytes(text)
            ?? throw new UsageException(
                $"--sizes contains the invalid size '{text}': use sizes like 4KiB,1MiB, with the unit B, KiB, MiB or GiB");
        if (size % elementSize != 0)
        {
            throw new UsageException(
                $"--sizes contains {text}, which is not a multiple of the {typeName} element size ({elementSize} bytes)");
        }

        return size / elementSize <= int.MaxValue / 4
            ? size
            : throw new UsageException($"--sizes contains {text}, which exceeds the limit of {int.MaxValue / 4:N0} elements per buffer");
    }
}
