namespace Skein.Export;

/// <summary>The number format of an exported model. Its inputs, outputs and preprocessing keep their types.</summary>
public enum Quantization
{
    /// <summary>Float32, equal to the model.</summary>
    None,

    /// <summary>
    /// Weights are stored as float16, which halves the file. The arithmetic stays float32, so no activation can overflow. A weight with
    /// values beyond the range of float16 stays float32.
    /// </summary>
    Float16,

    /// <summary>
    /// Static int8 in the QDQ format: int8 weights with a scale for each output channel, and uint8 activations whose ranges come from
    /// calibration data or quantization-aware training. The fastest choice for convolutional networks.
    /// </summary>
    Int8,

    /// <summary>
    /// Int8 weights for linear layers and embeddings, with activation ranges computed from each batch. It needs no data and suits
    /// transformers. A row's result depends slightly on the other rows of its batch.
    /// </summary>
    DynamicInt8,
}
