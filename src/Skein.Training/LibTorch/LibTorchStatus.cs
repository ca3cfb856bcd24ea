namespace Skein.Training.LibTorch;

/// <summary>Describes which LibTorch libraries this process loaded, or why it could not load them.</summary>
/// <param name="Version">The version of the loaded LibTorch, such as <c>2.10.0</c>; null when it could not be loaded.</param>
/// <param name="Directory">Folder of <c>libtorch_cpu</c>, or null when it was not found.</param>
/// <param name="Binding">Path of the loaded <c>libLibTorchSharp</c>, or null when it was not loaded.</param>
/// <param name="Rewritten">True when <paramref name="Binding"/> is a copy made to load with this system's older libstdc++.</param>
/// <param name="Problem">Why LibTorch cannot be used and what to do, or null when it can.</param>
internal sealed record LibTorchStatus(string? Version, string? Directory, string? Binding, bool Rewritten, string? Problem);
