using System.Runtime.CompilerServices;

// A released type that is now in Skein.Hosting, for programs that were compiled against a release.
[assembly: TypeForwardedTo(typeof(Skein.Jobs.Interruption))]
