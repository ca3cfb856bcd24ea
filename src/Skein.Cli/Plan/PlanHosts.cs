using System.CommandLine;
using Skein.Jobs.Planning;

namespace Skein.Cli.Plan;

/// <summary>The options of <c>skein plan</c> that describe the hosts, with the names that <c>skein submit</c> has for them.</summary>
internal static class PlanHosts
{
    public static readonly Option<int?> Nodes = NewOption.Number<int?>(
        "--nodes", "M", "Number of hosts that share the workers [default: as many as --gpus needs; with --bandwidth, one for each worker]");

    public static readonly Option<int?> Gpus = NewOption.Number<int?>(
        "--gpus", "N", "GPUs of each host, with one worker on each; implies --device cuda [default: up to 8; 1 with --bandwidth]");

    private const int UsualGpus = 8;

    /// <summary>Returns a job with the device and the number of workers that the options imply.</summary>
    /// <exception cref="UsageException">They contradict the job.</exception>
    public static JobSpec Apply(ParseResult parsed, JobSpec spec)
    {
        int? nodes = Read(parsed, Nodes);
        int? gpus = Read(parsed, Gpus);
        if (nodes is null && gpus is null) return spec;
        if (gpus is not null && spec.Device == "cpu") throw new UsageException($"{Gpus.Name} contradicts --device cpu: remove one of them");
        long product = (long)(nodes ?? 1) * (gpus ?? 1);
        if (product > int.MaxValue) throw new UsageException($"{Nodes.Name} and {Gpus.Name} make {product:N0} workers: lower them");

        int workers = spec.Workers ?? (int)product;
        if (nodes is not null && gpus is not null && workers != product)
        {
            throw new UsageException($"{Nodes.Name} {nodes} * {Gpus.Name} {gpus} = {product}, but --workers is {workers}: omit --workers");
        }

        if (workers % product != 0)
        {
            string option = gpus is null ? Nodes.Name : Gpus.Name;
            throw new UsageException($"--workers is {workers}, but all hosts need equally many: pass a multiple of {option} {product}");
        }

        return spec with { Workers = workers, AutoWorkers = false, Device = gpus is null ? spec.Device : "cuda" };
    }

    /// <summary>Returns the number of hosts.</summary>
    /// <param name="parsed">The command line.</param>
    /// <param name="planner">The job.</param>
    /// <param name="hasLink">Whether the user has described a network.</param>
    public static int Count(ParseResult parsed, JobPlanner planner, bool hasLink)
    {
        int workers = planner.Spec.Workers!.Value;
        if (parsed.GetValue(Nodes) is { } nodes) return nodes;
        if (parsed.GetValue(Gpus) is { } gpus) return workers / gpus;
        if (hasLink) return workers;
        if (planner.IsOnGpu) return workers / Enumerable.Range(1, UsualGpus).Last(count => workers % count == 0);
        return planner.ExceedsMachine ? workers : 1;
    }

    private static int? Read(ParseResult parsed, Option<int?> option) => parsed.GetValue(option) switch
    {
        < 1 and var count => throw new UsageException($"{option.Name} is {count}: it must be at least 1"),
        var count => count,
    };
}
