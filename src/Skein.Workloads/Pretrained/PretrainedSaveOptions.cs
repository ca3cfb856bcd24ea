namespace Skein.Workloads.Pretrained;

/// <summary>The settings of <see cref="PretrainedModel.Save"/> and <see cref="PretrainedModel.SaveAdapter"/>.</summary>
public sealed record PretrainedSaveOptions
{
    /// <summary>A classifier's classes in the order of its logits. Null (the default) means <see cref="PretrainedModel.Labels"/>.</summary>
    public IReadOnlyList<string>? Labels { get; init; }

    /// <summary>
    /// The dtype of the saved tensors: float32 (the default), float16 or bfloat16. Adapters are merged in float32 in any case; a narrower
    /// dtype then rounds the weights, which changes the logits and can erase a small update.
    /// </summary>
    public ScalarType Dtype { get; init; } = ScalarType.Float32;

    /// <summary>
    /// The model's <c>Strategy.FullState</c> if it is sharded, which the other ranks must enumerate meanwhile. Null (the default) reads the
    /// model itself.
    /// </summary>
    public IEnumerable<(string Name, Tensor Value)>? State { get; init; }
}
