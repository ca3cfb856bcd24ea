using System.Runtime.CompilerServices;

// Released types that are now in Skein.Core, for programs that were compiled against a release.
[assembly: TypeForwardedTo(typeof(Skein.Hosting.LaunchException))]
[assembly: TypeForwardedTo(typeof(Skein.Hosting.Observability.TensorBoardWriter))]
[assembly: TypeForwardedTo(typeof(Skein.Hosting.RunDirectoryLock))]
