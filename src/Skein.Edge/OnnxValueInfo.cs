namespace Skein.Edge;

/// <summary>Describes an input or output of an <see cref="OnnxModel"/>.</summary>
/// <param name="Name">The name in the graph.</param>
/// <param name="ElementType">The type of its elements, such as <see cref="float"/> or <see cref="string"/>.</param>
/// <param name="Shape">The size of each dimension; -1 where it is dynamic.</param>
public sealed record OnnxValueInfo(string Name, Type ElementType, IReadOnlyList<long> Shape);
