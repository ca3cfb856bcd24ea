namespace Skein.Workloads.Pretrained;

/// <summary>The dtype of the matrices in a GGUF file. Norms and biases are always float32.</summary>
public enum GgufDtype
{
    /// <summary>Float32, which keeps every weight exactly.</summary>
    Float32,

    /// <summary>Float16, at half the size.</summary>
    Float16,

    /// <summary>Bfloat16, at half the size.</summary>
    BFloat16,

    /// <summary>Q8_0: 8-bit integers with one scale for 32 weights. A matrix whose width is not a multiple of 32 gets float16.</summary>
    Int8,
}
