using System.Runtime.CompilerServices;

// Released types that are now in Skein.Core, for programs that were compiled against a release.
[assembly: TypeForwardedTo(typeof(Skein.Training.Compression.Codec))]
[assembly: TypeForwardedTo(typeof(Skein.Training.Compression.CompressionSpec))]
[assembly: TypeForwardedTo(typeof(Skein.Training.SplitMix64))]
