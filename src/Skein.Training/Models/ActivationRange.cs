namespace Skein.Training;

/// <summary>The range of a layer's input that maps to the 256 levels of uint8. It includes 0.</summary>
/// <param name="Minimum">The smallest value, 0 or less.</param>
/// <param name="Maximum">The largest value, 0 or more.</param>
public readonly record struct ActivationRange(float Minimum, float Maximum);
