using System.Text.Json;
using Skein.Collectives;

namespace Skein.ParameterServer;

/// <summary>The settings that all servers and workers of a job agree on; the coordinator hands them to each. Immutable.</summary>
public sealed record JobSettings
{
    /// <summary>The limit on how far workers may run apart.</summary>
    public string Consistency { get; init; } = "bsp";

    /// <summary>
    /// The rule by which a gradient's staleness scales its learning rate; only asynchronous and bounded updates have any
    /// staleness.
    /// </summary>
    public string StalenessWeighting { get; init; } = "none";

    /// <summary>The optimizer that the servers run.</summary>
    public ServerOptimizerOptions Optimizer { get; init; } = new();

    /// <summary>
    /// λ of delay compensation (Zheng et al. 2017, "Asynchronous stochastic gradient descent with delay compensation",
    /// equation 10), 0 for none. Costs a copy of the parameters per worker on the servers.
    /// </summary>
    public float DelayCompensation { get; init; }

    /// <summary>True when gradients with NaN or infinity are applied; otherwise such a push is refused and the job ends.</summary>
    public bool AllowNonFinite { get; init; }

    /// <summary>The compression of the gradients that workers push, as <c>topk:0.01</c>; by default none.</summary>
    public string Compression { get; init; } = "none";

    /// <summary>The number of shards.</summary>
    public required int Servers { get; init; }

    /// <summary>The seed that tables' initial rows follow from.</summary>
    public long Seed { get; init; }

    /// <summary>The number of workers that the job begins with.</summary>
    public required int Workers { get; init; }

    /// <summary>True when workers may come and go.</summary>
    public bool Elastic { get; init; }

    /// <summary>The longest wait for another process.</summary>
    public double TimeoutSeconds { get; init; } = 300;

    /// <summary>The rate at which each process's numbers leave, as in <c>100Mbit</c>, for experiments; null for no limit.</summary>
    public string? EmulatedBandwidth { get; init; }

    /// <summary>The delay with which they arrive, as in <c>20ms</c>, for experiments; null for no delay.</summary>
    public string? EmulatedLatency { get; init; }

    /// <summary>The line by which a process of this job sends parameters or gradients; null where none is emulated.</summary>
    /// <exception cref="FormatException">There is no such bandwidth or latency.</exception>
    public EmulatedLink? EmulateLink() =>
        NetworkEmulation.Parse(EmulatedBandwidth, EmulatedLatency) is { } network ? new EmulatedLink(network) : null;

    /// <summary>Returns the settings as JSON, which is how the coordinator hands them on.</summary>
    public string ToJson() => JsonSerializer.Serialize(this);

    /// <summary>Reads what <see cref="ToJson"/> returned.</summary>
    /// <exception cref="JsonException">It is not that.</exception>
    public static JobSettings Parse(string json) =>
        JsonSerializer.Deserialize<JobSettings>(json) ?? throw new JsonException("the job settings are null; expected a JSON object");
}
