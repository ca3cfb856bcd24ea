using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Models;

/// <summary>
/// A model from whose pass over a batch each row's gradient can be read. No row affects another's output, the first dimension of every
/// layer is the row, linear layers take matrices, and the parameters of a layer are used only by calling it.
/// </summary>
internal interface IRowwiseModel
{
    /// <summary>A parameter [width] that belongs to no layer, and that is broadcast over the rows; null for none.</summary>
    Parameter? Vector { get; }

    /// <summary>One copy of <see cref="Vector"/> for each row, [rows, width], which the model uses in its place; or null.</summary>
    Tensor? VectorCopies { get; set; }
}
