namespace Skein.Training.Optimizers;

/// <summary>How Muon scales the update of a matrix by its shape, like <c>adjust_lr_fn</c> of <c>torch.optim.Muon</c>.</summary>
internal enum MuonScaling
{
    /// <summary>
    /// By 0.2 √max(rows, columns), so that AdamW's learning rate and weight decay carry over (Liu et al. 2025, "Muon is scalable for LLM
    /// training"). PyTorch's <c>match_rms_adamw</c>.
    /// </summary>
    MatchAdamW,

    /// <summary>By √max(1, rows / columns), for which 0.02 is a usual rate. PyTorch's default.</summary>
    Original,
}

/// <summary>Settings for the <see cref="Muon"/> optimizer. Immutable; must be the same on every rank.</summary>
internal sealed record MuonOptions
{
    /// <summary>The momentum of the matrices, from 0 to below 1. Default 0.95.</summary>
    public double Momentum { get; init; } = 0.95;

    /// <summary>Whether the matrices use Nesterov momentum. Default true.</summary>
    public bool Nesterov { get; init; } = true;

    /// <summary>The decoupled weight decay of all parameters, 0 or more. Default 0.</summary>
    public double WeightDecay { get; init; }

    /// <summary>The scaling of each matrix's update. Default <see cref="MuonScaling.MatchAdamW"/>.</summary>
    public MuonScaling Scaling { get; init; }

    /// <summary>The matrices' learning rate as a multiple of the optimizer's, above 0. It holds under any scheduler. Default 1.</summary>
    public double MatrixRateFactor { get; init; } = 1;

    /// <summary>AdamW's decay of the gradient's mean, from 0 to below 1. Default 0.9.</summary>
    public double Beta1 { get; init; } = 0.9;

    /// <summary>AdamW's decay of the gradient's mean square, from 0 to below 1. Default 0.999.</summary>
    public double Beta2 { get; init; } = 0.999;

    /// <summary>Whether a CPU uses <see cref="MatrixThreads"/>. Jobs do, because they own the threads.</summary>
    internal bool GivesThreadsMatrices { get; init; }

    /// <exception cref="ArgumentOutOfRangeException">A setting is out of range.</exception>
    internal void Validate()
    {
        Require(Momentum is >= 0 and < 1, nameof(Momentum), Momentum, "at least 0 and less than 1");
        Require(Beta1 is >= 0 and < 1, nameof(Beta1), Beta1, "at least 0 and less than 1");
        Require(Beta2 is >= 0 and < 1, nameof(Beta2), Beta2, "at least 0 and less than 1");
        Require(WeightDecay is >= 0 and < double.PositiveInfinity, nameof(WeightDecay), WeightDecay, "finite and at least 0");
        Require(MatrixRateFactor is > 0 and < double.PositiveInfinity, nameof(MatrixRateFactor), MatrixRateFactor, "finite and above 0");
        Require(Enum.IsDefined(Scaling), nameof(Scaling), Scaling, "MatchAdamW or Original");
    }

    private static void Require(bool isValid, string name, object value, string range)
    {
        if (!isValid) throw new ArgumentOutOfRangeException(name, value, $"Muon's {name} must be {range}");
    }
}
