using TorchSharp.Modules;

namespace Skein.Training.Kernels.Products;

/// <summary>A child module of a linear layer, whose hook adds scale · B A x to the layer's output, as LoRA does.</summary>
internal interface ILowRankUpdate
{
    /// <summary>[rank, inputs].</summary>
    Parameter A { get; }

    /// <summary>[outputs, rank].</summary>
    Parameter B { get; }

    double Scale { get; }

    /// <summary>
    /// Returns whether the caller may add the update itself. If so, the hook adds nothing at the end of the current call.
    /// </summary>
    bool TryHandOver();
}
