using System.Runtime.CompilerServices;

// Released types that are now in Skein.Core, for programs that were compiled against a release.
[assembly: TypeForwardedTo(typeof(Skein.Collectives.BFloat16))]
[assembly: TypeForwardedTo(typeof(Skein.Collectives.Chaos.Fault))]
[assembly: TypeForwardedTo(typeof(Skein.Collectives.Chaos.FaultKind))]
[assembly: TypeForwardedTo(typeof(Skein.Collectives.Chaos.FaultPlan))]
[assembly: TypeForwardedTo(typeof(Skein.Collectives.Chaos.InjectedFaults))]
[assembly: TypeForwardedTo(typeof(Skein.Collectives.Erasure.ReedSolomon))]
[assembly: TypeForwardedTo(typeof(Skein.Collectives.Files.DurableFile))]
[assembly: TypeForwardedTo(typeof(Skein.Collectives.Files.UserCache))]
[assembly: TypeForwardedTo(typeof(Skein.Collectives.Memory.NativePages))]
[assembly: TypeForwardedTo(typeof(Skein.Collectives.Reduction.ReducedPrecision))]
[assembly: TypeForwardedTo(typeof(Skein.Collectives.Rendezvous.FrameReader))]
[assembly: TypeForwardedTo(typeof(Skein.Collectives.Rendezvous.FrameWriter))]
[assembly: TypeForwardedTo(typeof(Skein.Collectives.Rendezvous.HostPort))]
[assembly: TypeForwardedTo(typeof(Skein.Collectives.SkeinException))]
