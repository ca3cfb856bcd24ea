namespace Skein.Workloads.Tasks;

/// <summary>Asks a job to compare a language model with the weights that it starts from, on the test split.</summary>
/// <remarks>
/// The summary's <c>improved</c> says whether <c>test_loss</c> is below <c>baseline_loss</c>. Only the test examples that training did not
/// have decide that. If there are none and the loss is lower, the field is omitted.
/// </remarks>
/// <param name="ListPrompts">Returns the first few test samples that this rank holds, as text.</param>
/// <param name="Answer">Returns the reproducible answers of a whole model to those prompts. It calls no other rank.</param>
/// <param name="DescribeUnchanged">Amends the model's description for a run that saves its starting weights.</param>
internal sealed record BaseComparison(
    Func<SamplePrompt[]> ListPrompts, Func<nn.Module<Tensor, Tensor>, string[]> Answer,
    Func<ModelDescription, ModelDescription> DescribeUnchanged)
{
    /// <summary>The most prompts, the most tokens of an answer, and the most characters of any of these texts.</summary>
    public const int MaxPrompts = 3, MaxTokens = 32, MaxCharacters = 400;

    /// <summary>Whether the starting weights are random.</summary>
    public bool IsUntrained { get; init; }
}

/// <summary>The end of a held-out prompt, and the start of the answer that the data has for it.</summary>
internal sealed record SamplePrompt(string Prompt, string Expected);
