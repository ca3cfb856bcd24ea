using Skein.Core.Units;

namespace Skein.Jobs.Workers;

/// <summary>Finds the options and the number of workers with which a job on the CPU fits into a host's memory.</summary>
/// <param name="job">The job, whose data has an estimate.</param>
/// <param name="localWorkers">The number of its workers on this host.</param>
internal sealed class HostAdvice(PreparedJob job, int localWorkers)
{
    private const int MaxWorkers = 1024;

    private readonly MemoryUse asked = WorkerMemory.UseOf(job);

    /// <summary>Returns the remedies for a host that has so many bytes.</summary>
    public string Advise(double memory)
    {
        string?[] remedies = [AdviseOptions(memory), AdviseFewerWorkers(memory), AdviseMoreWorkers(memory)];
        return string.Join("; ", remedies.OfType<string>());
    }

    private MemoryNeed Estimate(MemoryUse use) => job.Data.EstimateMemory(use)!.Value;

    private string? AdviseOptions(double memory)
    {
        if (job.Network is null) return null;
        var options = new MemoryAdvice(job, use => Estimate(use).SumOver(localWorkers));
        return job.Task.Traits.HasLargeModels ? options.Advise(memory) : options.AdviseIfAny(memory);
    }

    // Each worker has a runtime and a model of its own.
    private string? AdviseFewerWorkers(double memory)
    {
        if (localWorkers < job.WorldSize || asked.Mesh.WorldSize > asked.Mesh[MeshShape.Data]) return null;
        for (int workers = localWorkers - 1; workers > 0; workers--)
        {
            if (Estimate(WithReplicas(workers)).SumOver(workers) <= memory) return $"--workers {workers} would fit here";
        }

        return null;
    }

    private string AdviseMoreWorkers(double memory)
    {
        string each = $"with {Quantity.FormatBytes(memory)} each, on separate machines or containers";
        if (FindFewestWorkers(memory, asked.Zero) is { } workers) return $"it would fit on {Plural.Count(workers, "worker")} {each}";
        bool mayShard = job.Network is not null && asked.Zero < 3;
        if (mayShard && FindFewestWorkers(memory, zero: 3) is { } shards)
        {
            return $"with --strategy sharded, it would fit on {Plural.Count(shards, "worker")} {each}";
        }

        double min = Estimate(WithReplicas(CountMaxReplicas())).Peak;
        return $"more workers would not help, because each needs about {Quantity.FormatBytes(min)}: use more memory, or a smaller model "
            + "or fewer columns, classes or items";
    }

    private int? FindFewestWorkers(double memory, int zero)
    {
        int max = CountMaxReplicas();
        if (!Fits(max)) return null;
        // The workers of this host, each with its memory to itself, may be enough; fewer than that are not worth naming.
        int min = Math.Min(max, asked.Mesh[MeshShape.Data]);
        // By bisection, because an estimate may visit every column or item.
        while (min < max)
        {
            int middle = (min + max) / 2;
            if (Fits(middle)) max = middle;
            else min = middle + 1;
        }

        return WithReplicas(max).Workers;

        bool Fits(int count) => Estimate(WithReplicas(count) with { Zero = zero }).Peak <= memory;
    }

    // A network's worker needs a sample in every step.
    private int CountMaxReplicas() => Math.Min(MaxWorkers, job.NetworkPlan?.BatchSize ?? MaxWorkers);

    private MemoryUse WithReplicas(int replicas)
    {
        var mesh = new MeshShape(replicas, asked.Mesh[MeshShape.Pipeline], asked.Mesh[MeshShape.Tensor]);
        int batch = job.NetworkPlan?.BatchSize ?? 0;
        return asked with { Mesh = mesh, Workers = mesh.WorldSize, Samples = (batch + replicas - 1) / replicas };
    }
}
