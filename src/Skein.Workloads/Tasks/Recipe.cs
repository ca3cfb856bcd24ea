namespace Skein.Workloads.Tasks;

/// <summary>How a network trains unless options say otherwise.</summary>
/// <param name="Settings">The optimizer, the batch size and the epochs.</param>
/// <param name="Decay">The <see cref="Workload.LearningRateSchedule"/>.</param>
/// <param name="Patience">The validations without improvement after which training stops; null if it never does.</param>
internal sealed record Recipe(Hyperparameters Settings, Func<long, long, double>? Decay, int? Patience = null)
{
    /// <summary>The share of a run, at its end, over which a trapezoid falls.</summary>
    public const double FallingShare = 0.7;

    private const double UntaperedSteps = 250;

    /// <summary>Skein's own schedules, by the names that runs store. A name keeps its curve for good.</summary>
    public static IReadOnlyDictionary<string, Func<long, long, double>?> Decays { get; } = new Dictionary<string, Func<long, long, double>?>
    {
        [ResolvedGroup.None] = null,
        ["cosine"] = Hyperparameters.CosineDecay,
        ["linear"] = DecayLinearly,
        ["trapezoid"] = Trapezoid,
        ["tapered-trapezoid"] = TaperedTrapezoid,
    };

    /// <summary>The samples after which training ends within its epochs, unless an option sets its length; null for all.</summary>
    public int? SampleBudget { get; init; }

    /// <summary>A smaller batch than the recipe's lowers the learning rate, down to that of this batch; null if it does not.</summary>
    public int? SmallestScaledBatch { get; init; }

    /// <summary>Whether the model has been trained for the same outputs before, and so gets a lower learning rate.</summary>
    public bool ContinuesModel { get; init; }

    /// <summary>Whether a run that would end within the warm-up gets a shorter one.</summary>
    public bool FitsWarmup { get; init; }

    /// <summary>The most <c>--epochs</c> for which jobs prefer this recipe; null for any number.</summary>
    public int? MaxEpochs { get; init; }

    /// <summary>Whether jobs prefer this recipe with <c>--quantization-aware</c> too.</summary>
    public bool SuitsInt8 { get; init; } = true;

    /// <summary>Creates the model with initial weights that suit this recipe, deferred if the argument says so; or null.</summary>
    public Func<bool, nn.Module<Tensor, Tensor>>? CreateModel { get; init; }

    /// <summary>Returns the warm-up of a long run: 2% of its steps, within the range of published recipes.</summary>
    public static int CountLongWarmup(long steps) => (int)Math.Clamp(steps / 50, 40, 2000);

    /// <summary>Doubles the batch for large data. The rate stays, since the run still has more steps than it was tuned for.</summary>
    public Recipe GrowFor(JobSize size, BatchGrowth growth)
    {
        long limit = Math.Min(growth.LargestBatch, size.Samples / growth.FewestEpochSteps);
        int factor = 1;
        while (2 * factor * Settings.BatchSize <= limit) factor *= 2;
        if (factor == 1) return this;

        int batch = factor * Settings.BatchSize;
        int warmup = Math.Max(Settings.WarmupSteps, CountLongWarmup(Settings.Epochs * size.CountBatches(batch)));
        // Muon's recipes fix the product of the weight decay and the steps.
        double? decay = Settings.Optimizer == "muon" ? factor * Settings.WeightDecay : Settings.WeightDecay;
        return this with { Settings = Settings with { BatchSize = batch, WarmupSteps = warmup, WeightDecay = decay } };
    }

    /// <summary>Returns one of Muon's recipes with a multiple of its batch, and so fewer steps for the same samples.</summary>
    public Recipe Enlarge(int factor)
    {
        // The rule by which pretraining's rate follows its steps.
        double rateFactor = Math.Pow(factor, 0.25);
        Hyperparameters enlarged = Settings with
        {
            BatchSize = factor * Settings.BatchSize,
            LearningRate = rateFactor * Settings.LearningRate,
            // The weights shrink as much over the whole run.
            WeightDecay = factor / rateFactor * Settings.WeightDecay,
        };
        return this with { Settings = enlarged };
    }

    /// <summary>Holds the learning rate, and then lowers it linearly to 0.</summary>
    public static double Trapezoid(long step, long steps) => Math.Min(1, DecayLinearly(step, steps) / FallingShare);

    /// <summary>The same for a rate that is too high for a long run, in which it also falls with the square root of the step.</summary>
    public static double TaperedTrapezoid(long step, long steps) =>
        Trapezoid(step, steps) * Math.Sqrt(UntaperedSteps / Math.Max(step, UntaperedSteps));

    public static double DecayLinearly(long step, long steps) => Math.Max(0, 1 - ((double)step / steps));
}
