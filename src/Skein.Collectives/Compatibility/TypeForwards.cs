using System.Runtime.CompilerServices;

// Released types that are now in Skein.Core, for programs that were compiled against a release.
[assembly: TypeForwardedTo(typeof(Skein.Collectives.Erasure.ReedSolomon))]
[assembly: TypeForwardedTo(typeof(Skein.Collectives.Files.DurableFile))]
[assembly: TypeForwardedTo(typeof(Skein.Collectives.Files.UserCache))]
[assembly: TypeForwardedTo(typeof(Skein.Collectives.SkeinException))]
[assembly: TypeForwardedTo(typeof(Skein.Collectives.BFloat16))]
[assembly: TypeForwardedTo(typeof(Skein.Collectives.Reduction.ReducedPrecision))]
