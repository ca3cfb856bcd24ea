using static TorchSharp.torch;

namespace Skein.Training.Models;

/// <summary>Reads a range of a parameter's elements in row-major order.</summary>
/// <param name="start">The first element.</param>
/// <param name="count">The number of elements.</param>
/// <returns>A one-dimensional tensor of any floating-point dtype, which the caller disposes.</returns>
internal delegate Tensor WeightReader(long start, long count);
