namespace Skein.Workloads.Pretrained;

/// <summary>The dtype that a pretrained model's weights have in memory.</summary>
public enum WeightDtype
{
    /// <summary>Float32, whatever the files hold.</summary>
    Float32,

    /// <summary>
    /// A language model's matrices keep the dtype of the files, but it computes in float32. That gives the logits of <see cref="Float32"/>
    /// in half the memory for a bf16 model. It suits generation, and training in which these matrices are frozen.
    /// </summary>
    AsStored,

    /// <summary>Bfloat16, for the activations too.</summary>
    BFloat16,
}
