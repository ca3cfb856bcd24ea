using System.Text.Json;
using System.Text.Json.Serialization;
using Skein.Core.Files;

namespace Skein.Training.CustomLoops.Check;

/// <summary>The record of a checked run: that of one rank, or the sum over all ranks.</summary>
internal sealed class CheckTrace
{
    private static readonly JsonSerializerOptions Json = new() { NumberHandling = JsonNumberHandling.AllowNamedFloatingPointLiterals };

    public List<TracedUpdate> Updates { get; init; } = [];

    /// <summary>The first rank's results of <c>Mean</c>.</summary>
    public List<TracedResult> Results { get; init; } = [];

    /// <inheritdoc cref="CheckPlan.Cuts"/>
    public List<string> Cuts { get; init; } = [];

    /// <summary>The last step that other runs should take. It is beyond the updates if the program's loop has ended by itself.</summary>
    public long LastStep { get; set; }

    /// <summary>The step from which the run has started: 0, or that of a checkpoint.</summary>
    public long FirstStep { get; set; }

    /// <summary>The largest number of the program's own backward passes in one step.</summary>
    public int MaxPasses { get; set; }

    /// <summary>Whether the run has saved a checkpoint.</summary>
    public bool HasSaved { get; set; }

    /// <summary>Whether the program has its own checkpoint options, of which the launcher knows nothing.</summary>
    public bool HasOwnCheckpoints { get; set; }

    /// <summary>Whether a model has 16-bit weights, whose rounding hides small faults.</summary>
    public bool HasHalfWeights { get; set; }

    /// <summary>The number of the machine's GPUs, if a model is on one; otherwise null.</summary>
    public int? Gpus { get; set; }

    /// <summary>Whether the check has turned off a dropout layer.</summary>
    public bool HasDropout { get; set; }

    /// <summary>Whether the ranks draw from a seeded <see cref="Random"/> for their samples, which no control run can vary.</summary>
    public bool DrawsFromSystemRandom { get; set; }

    /// <inheritdoc cref="ProgramFindings.HasUnseededOrder"/>
    public bool HasUnseededOrder { get; set; }

    /// <summary>Why the program cannot pass the check, with the remedy; null if it can.</summary>
    public string? Obstacle { get; set; }

    /// <summary>Returns the sum of the ranks' traces; null if a rank has not reached the end of the check.</summary>
    public static CheckTrace? Read(string folder, int ranks)
    {
        string[] files = [.. Enumerable.Range(0, ranks).Select(rank => PathOf(folder, rank))];
        if (!Array.TrueForAll(files, File.Exists)) return null;
        CheckTrace sum = ReadFile(files[0]);
        foreach (CheckTrace part in files.Skip(1).Select(ReadFile))
        {
            foreach ((TracedUpdate total, TracedUpdate added) in sum.Updates.Zip(part.Updates)) total.Add(added);
        }

        return sum;

        static CheckTrace ReadFile(string file) => JsonSerializer.Deserialize<CheckTrace>(File.ReadAllBytes(file), Json)!;
    }

    public void Write(string folder, int rank) =>
        DurableFile.Write(PathOf(folder, rank), file => JsonSerializer.Serialize(file, this, Json), ownerOnly: true);

    private static string PathOf(string folder, int rank) => Path.Combine(folder, $"updates-{rank}.json");
}

/// <summary>A number that <c>Mean</c> has returned.</summary>
/// <param name="Position">The <see cref="TracedUpdate.Position"/> of the call.</param>
/// <param name="Value">The number.</param>
/// <param name="IsOfUnevenPass">Whether it describes a pass whose batches have different sizes.</param>
internal sealed record TracedResult(string Position, double Value, bool IsOfUnevenPass);

/// <summary>One update of an optimizer. Its measurements are linear, so that the ranks' parts add up to those of the full model.</summary>
/// <param name="Step">The training step, from 1.</param>
/// <param name="Position">The program's position in its loops: the innermost loop, an @, and the index of its iteration.</param>
/// <param name="Optimizer">The optimizer's index in its loop.</param>
/// <param name="Rates">The learning rate of each parameter group.</param>
internal sealed record TracedUpdate(long Step, string Position, int Optimizer, double[] Rates)
{
    /// <summary>The loss of the global batch, plus those of the accumulated micro-batches.</summary>
    public double Loss { get; set; }

    /// <summary>The sum of |gradient × change| over the weights. Weights whose gradient is only noise hardly count in it.</summary>
    public double Movement { get; set; }

    /// <summary>A random projection of each parameter's gradient before clipping, which roughly preserves distances.</summary>
    public Dictionary<string, double[]> Gradients { get; init; } = [];

    public void AddGradient(string name, double[] projection) =>
        Gradients[name] = Gradients.TryGetValue(name, out double[]? sum) ? [.. sum.Zip(projection, static (a, b) => a + b)] : projection;

    public void Add(TracedUpdate part)
    {
        Loss += part.Loss;
        Movement += part.Movement;
        foreach ((string name, double[] projection) in part.Gradients) AddGradient(name, projection);
    }
}
