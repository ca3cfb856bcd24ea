using System.Security.Cryptography;
using System.Text;
using Skein.Training.Checkpointing;
using Skein.Workloads.Scheduling;
using TorchSharp.Modules;

namespace Skein.Workloads.Blending;

/// <summary>One kind of model in a blend.</summary>
/// <param name="Candidate">The kind.</param>
/// <param name="Weight">Its share of the blend, from 0 to 1.</param>
/// <param name="Members">Its model of each split, which share the weight equally.</param>
internal sealed record BlendPart(Candidate Candidate, double Weight, IReadOnlyList<nn.Module<Tensor, Tensor>> Members)
{
    /// <summary>Its metrics on the rows that its members were not trained on; null in a loaded model.</summary>
    public IReadOnlyDictionary<string, double>? ValidationMetrics { get; init; }
}

/// <summary>
/// The weighted mean of several table models' logits or standardized targets. The members run on the CPU, and change as the blend grows,
/// so they are not submodules: the only parameter is their hash, which lets checksums of the model cover them.
/// <see cref="forward"/> is thread-safe.
/// </summary>
internal sealed class BlendModel : nn.Module<Tensor, Tensor>
{
    /// <summary>The share of a time limit that is for fitting. The rest is for scoring and saving the model.</summary>
    public const double FittingShare = 0.85;

    private readonly Parameter sha256;

    /// <summary>Creates a blend without members, whose outputs are 0.</summary>
    /// <param name="preprocessor">Has both scaled and raw numbers.</param>
    public BlendModel(TablePreprocessor preprocessor)
        : base(nameof(BlendModel))
    {
        Preprocessor = preprocessor;
        sha256 = nn.Parameter(zeros(SHA256.HashSizeInBytes), requires_grad: false);
        RegisterComponents();
    }

    public TablePreprocessor Preprocessor { get; }

    /// <summary>The time for fitting it.</summary>
    public TimeBudget Budget { get; init; } = new(double.PositiveInfinity);

    /// <summary>The candidates to fit; null in a loaded model.</summary>
    public BlendRecipe? Recipe { get; init; }

    public bool IsShortOfTime => Budget.Used >= FittingShare;

    /// <summary>The names of the candidates for which no time was left.</summary>
    public IReadOnlyList<string> Skipped { get; set; } = [];

    /// <summary>The names of the candidates that were left out because a rank cannot load LightGBM.</summary>
    public List<string> Unavailable { get; } = [];

    /// <summary>The candidates that were fitted, also those of weight 0. The blend owns the members that it has when disposed.</summary>
    public IReadOnlyList<BlendPart> Parts
    {
        get;
        set
        {
            field = value;
            IEnumerable<string> lines = Members.Select(static member =>
                $"{BitConverter.DoubleToInt64Bits(member.Weight):x} {ParameterChecksum.Of(member.Model)}");
            byte[] hash = SHA256.HashData(Encoding.UTF8.GetBytes(string.Join('\n', lines)));
            using Tensor digest = tensor(Array.ConvertAll(hash, static part => (float)part));
            sha256.copy_(digest);
        }
    } = [];

    /// <summary>The models that count, each with its own weight.</summary>
    public IEnumerable<(double Weight, nn.Module<Tensor, Tensor> Model)> Members =>
        from part in Parts
        where part.Weight > 0
        from member in part.Members
        select (part.Weight / part.Members.Count, member);

    /// <summary>Its results on rows that it was not trained on, which choose its decision threshold; null in a loaded model.</summary>
    public Evaluation? Validation { get; set; }

    public override Tensor forward(Tensor input)
    {
        using var scope = NewDisposeScope();
        Tensor rows = input.to(float32, CPU), sum = zeros(rows.shape[0], Preprocessor.Target.Width);
        foreach ((double weight, nn.Module<Tensor, Tensor> member) in Members)
        {
            using var own = NewDisposeScope();
            using var noGradient = no_grad();
            sum.add_(member.call(rows), weight);
        }

        // Unlike the network, trees and linear models can predict a negative amount.
        return (Preprocessor.Target.IsSkewed ? sum.relu() : sum).to(input.device).MoveToOuterDisposeScope();
    }

    protected override void Dispose(bool disposing)
    {
        if (disposing)
        {
            foreach (nn.Module member in Parts.SelectMany(static part => part.Members)) member.Dispose();
        }

        base.Dispose(disposing);
    }
}
