namespace Skein.Export;

/// <summary>The sizes that a dynamic axis of an export accepts. <see cref="DynamicAxis.Maximum"/> asks for a larger range.</summary>
/// <param name="Name">The name of the size in the file, such as <c>length</c>.</param>
/// <param name="Minimum">The smallest size, usually 1.</param>
/// <param name="Maximum">The largest size; null for a batch whose rows do not affect each other.</param>
public sealed record SizeRange(string Name, long Minimum, long? Maximum);
