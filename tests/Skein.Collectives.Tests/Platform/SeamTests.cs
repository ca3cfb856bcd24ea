using System.Text.RegularExpressions;
using Skein.TestKit;

namespace Skein.Collectives.Tests.Platform;

public sealed partial class SeamTests
{
    // The operating system's seams, LibTorch's, and the transport that needs Linux.
    private static readonly string[] Seams = ["Skein.Core/Platform/", "Skein.Training/LibTorch/", "Skein.Collectives/Transports/Mpi/"];

    [Fact]
    [Trait("Tier", "Full")]
    public void Only_the_seams_depend_on_the_operating_system()
    {
        string sources = Repository.PathOf("src");
        IEnumerable<string> violations =
            from file in Directory.EnumerateFiles(sources, "*.cs", SearchOption.AllDirectories)
            let name = Path.GetRelativePath(sources, file).Replace('\\', '/')
            where !Seams.Any(seam => name.StartsWith(seam, StringComparison.Ordinal))
            from use in SystemSpecific().Matches(File.ReadAllText(file))
            select $"{name} uses {use.Value}; put that into src/Skein.Core/Platform";

        Assert.Empty(violations.ToList());
    }

    [GeneratedRegex("""
        OperatingSystem\.Is\w+ | IsOSPlatform | HostSystem\.IsLinux | PosixSignalRegistration | UnixCreateMode | File\.[GS]etUnixFileMode
        | new\ DriveInfo | Import\("(libc|libdl|kernel32|ntdll)[^"]* | "/(proc|sys|dev/shm)\b
        """, RegexOptions.IgnorePatternWhitespace)]
    private static partial Regex SystemSpecific();
}
