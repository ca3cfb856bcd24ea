using Skein.Workloads.Transformers;

namespace Skein.Workloads.Language;

/// <summary>The preferred recipe of <c>gpt-tiny</c>.</summary>
internal static class MuonRecipe
{
    // A shorter text gains more from twice the steps than it loses by their synchronizations.
    private const int FewestLargeSteps = 100;

    // With more, Muon memorizes such a text, and its test loss ends far above AdamW's.
    private const int MaxShortEpochs = 4;

    // About a quarter of an epoch, after which the model is as good as after a whole one of the classic recipe.
    private const int BibleSteps = 300;

    private static readonly Hyperparameters Large =
        new(Epochs: 1, BatchSize: 48, Optimizer: "muon", LearningRate: 0.025, WarmupSteps: 5, WeightDecay: 0.05);

    private static readonly Hyperparameters Small = Large with { BatchSize = 24, LearningRate = 0.018 };

    /// <param name="shape">The model.</param>
    /// <param name="isBible">Whether the text is the built-in one, with the default tokenizer and context length.</param>
    /// <param name="size">The number of training windows.</param>
    public static Recipe Create(GptConfiguration shape, bool isBible, JobSize size)
    {
        bool isShort = size.Samples > 0 && size.Samples < FewestLargeSteps * Large.BatchSize;
        return new(isShort ? Small : Large, Recipe.TaperedTrapezoid)
        {
            MaxEpochs = isShort ? MaxShortEpochs : null,
            SampleBudget = isBible ? BibleSteps * Large.BatchSize : null,
            CreateModel = defers => LanguageModel.Build(shape with { ScalesInitialWeights = true, DefersWeights = defers }),
        };
    }
}
