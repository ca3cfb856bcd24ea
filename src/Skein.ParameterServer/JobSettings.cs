using System.Text.Json;
using Skein.Collectives.Connections;
using Skein.Collectives.Primitives;
using Skein.ParameterServer.Optimizers;

namespace Skein.ParameterServer;

/// <summary>The settings shared by all servers and workers of a job, distributed by the coordinator. Immutable.</summary>
internal sealed record JobSettings
{
    /// <summary>The consistency model: <c>bsp</c>, <c>ssp:BOUND</c> or <c>async</c>.</summary>
    public string Consistency { get; init; } = "bsp";

    /// <summary>The rule by which a gradient's staleness scales its learning rate. It has no effect in synchronous jobs.</summary>
    public string StalenessWeighting { get; init; } = "none";

    /// <summary>
    /// Whether <c>ssp</c> and <c>async</c> servers step their optimizer on every push, which needs a lower learning rate. By default they
    /// accumulate <see cref="Workers"/> pushes, which make a global batch.
    /// </summary>
    public bool StepsEveryPush { get; init; }

    /// <summary>The optimizer that the servers run.</summary>
    public ServerOptimizerOptions Optimizer { get; init; } = new();

    /// <summary>
    /// The strength λ of delay compensation, which corrects stale gradients (Zheng et al. 2017, "Asynchronous stochastic gradient descent
    /// with delay compensation", equation 10); 0 disables it. The servers then keep one copy of the parameters per worker.
    /// </summary>
    public float DelayCompensation { get; init; }

    /// <summary>True when gradients with NaN or infinity are applied; otherwise such a push is refused and the job ends.</summary>
    public bool AllowNonFinite { get; init; }

    /// <summary>The compression of the gradients that workers push, as <c>topk:0.01</c>; by default none.</summary>
    public string Compression { get; init; } = "none";

    /// <summary>
    /// The default checkpoint folder, used by workers whose trainers are not configured to save or resume. All workers must see it at
    /// this path. Null: none.
    /// </summary>
    public string? CheckpointDirectory { get; init; }

    /// <summary>The number of steps between checkpoints in <see cref="CheckpointDirectory"/>; 0 saves only on request.</summary>
    public long CheckpointEvery { get; init; }

    /// <summary>True to resume from the latest checkpoint in <see cref="CheckpointDirectory"/>, if there is one.</summary>
    public bool Restore { get; init; }

    /// <summary>The number of shards.</summary>
    public required int Servers { get; init; }

    /// <summary>The seed for the initial rows of embedding tables.</summary>
    public long Seed { get; init; }

    /// <summary>The number of workers that the job begins with.</summary>
    public required int Workers { get; init; }

    /// <summary>Whether workers may join and leave during training.</summary>
    public bool Elastic { get; init; }

    /// <summary>Whether every asynchronous worker trains an equal part of each batch. By default, faster workers train more.</summary>
    public bool EqualShares { get; init; }

    /// <summary>The timeout for waiting on another process, in seconds.</summary>
    public double TimeoutSeconds { get; init; } = 300;

    /// <summary>The emulated outgoing bandwidth of each process, such as <c>100Mbit</c>; null for no limit.</summary>
    public string? EmulatedBandwidth { get; init; }

    /// <summary>The emulated network latency, such as <c>20ms</c>; null for no delay.</summary>
    public string? EmulatedLatency { get; init; }

    /// <summary>Creates the emulated link through which a process sends parameters or gradients; null without network emulation.</summary>
    /// <exception cref="FormatException">There is no such bandwidth or latency.</exception>
    public EmulatedLink? EmulateLink() =>
        NetworkEmulation.Parse(EmulatedBandwidth, EmulatedLatency) is { } network ? new EmulatedLink(network) : null;

    /// <summary>Serializes the settings as JSON, for distribution by the coordinator.</summary>
    public string ToJson() => JsonSerializer.Serialize(this);

    /// <summary>Deserializes settings produced by <see cref="ToJson"/>.</summary>
    /// <exception cref="JsonException">The text is not valid settings JSON.</exception>
    public static JobSettings Parse(string json) =>
        JsonSerializer.Deserialize<JobSettings>(json) ?? throw new JsonException("the job settings are null; expected a JSON object");
}
