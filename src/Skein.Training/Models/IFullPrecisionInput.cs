namespace Skein.Training.Models;

/// <summary>
/// Marks a model whose floating-point input must not be cast to its half-precision parameters' type, because the input also carries ids,
/// which bfloat16 would round. The model casts the rest itself.
/// </summary>
internal interface IFullPrecisionInput;
