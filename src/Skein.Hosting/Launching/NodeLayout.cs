using Skein.Core.Wire;

namespace Skein.Hosting.Launching;

/// <summary>
/// A node's place in its job, from the <c>PET_*</c> variables that Kubeflow Trainer sets for torchrun, and the
/// <c>JOB_COMPLETION_INDEX</c> of an indexed Kubernetes Job. A variable is checked only when its value is asked for.
/// </summary>
/// <param name="variable">Looks up a variable; null for this process's environment.</param>
internal sealed class NodeLayout(Func<string, string?>? variable = null)
{
    private const int DefaultPort = 29500;

    /// <summary>The processes per node: a number, <c>cpu</c> (one per core), <c>gpu</c> (one per GPU), or <c>auto</c>.</summary>
    /// <exception cref="FormatException">The variable is invalid.</exception>
    public int? Processes => Text("PET_NPROC_PER_NODE") switch
    {
        "cpu" => Environment.ProcessorCount,
        "auto" => CountGpus() is > 0 and var gpus ? gpus : Environment.ProcessorCount,
        "gpu" => CountGpus() is > 0 and var gpus ? gpus : throw new FormatException("PET_NPROC_PER_NODE is 'gpu', but there is no GPU"),
        _ => Number("PET_NPROC_PER_NODE", 1, "a positive number, auto, cpu or gpu"),
    };

    /// <summary>The number of nodes: one number as a range of one value, or <c>MIN:MAX</c> for an elastic job.</summary>
    /// <exception cref="FormatException">The variable is invalid.</exception>
    public ElasticSize? Nodes
    {
        get
        {
            if (Text("PET_NNODES") is not { } text) return null;
            try
            {
                return ElasticSize.Parse(text.Contains(':', StringComparison.Ordinal) ? text : $"{text}:{text}");
            }
            catch (FormatException)
            {
                throw new FormatException($"PET_NNODES is '{text}': expected a positive number, or MIN:MAX");
            }
        }
    }

    /// <summary>The node's index.</summary>
    /// <exception cref="FormatException">The variable is invalid.</exception>
    public int? NodeRank => Number("PET_NODE_RANK", 0, "a number from 0") ?? Number("JOB_COMPLETION_INDEX", 0, "a number from 0");

    /// <summary>Node 0's address.</summary>
    /// <exception cref="FormatException">The port is invalid.</exception>
    public (string Host, int Port)? Rendezvous
    {
        get
        {
            if (Text("PET_MASTER_ADDR") is { } host)
            {
                return (host, Number("PET_MASTER_PORT", 1, "a port from 1 to 65535", ushort.MaxValue) ?? DefaultPort);
            }

            return Text("PET_RDZV_ENDPOINT") is { } endpoint ? HostPort.Read(endpoint) ?? (endpoint, DefaultPort) : null;
        }
    }

    /// <summary>Counts the visible GPUs without LibTorch, which a launcher does not load.</summary>
    internal int CountGpus() => (variable ?? Environment.GetEnvironmentVariable)("CUDA_VISIBLE_DEVICES") is { } visible
        ? visible.Split(',', StringSplitOptions.RemoveEmptyEntries).TakeWhile(static device => !device.StartsWith('-')).Count()
        : SystemProcesses.Current.CountGpus();

    private string? Text(string name) => (variable ?? Environment.GetEnvironmentVariable)(name) is { Length: > 0 } text ? text : null;

    private int? Number(string name, int min, string expected, int max = int.MaxValue) => Text(name) is not { } text ? null
        : int.TryParse(text, NumberStyles.None, CultureInfo.InvariantCulture, out int number) && number >= min && number <= max ? number
        : throw new FormatException($"{name} is '{text}': expected {expected}");
}
