using System.Diagnostics.CodeAnalysis;

namespace Skein.Training.LibTorch;

/// <summary>The versions of LibTorch that Skein loads: from the one that TorchSharp was built for to the newest that CI tests.</summary>
/// <remarks>
/// With any other version, TorchSharp's binding would end the process at the first function that differs. Version 2.13 has dropped named
/// tensors and changed the pointers to autograd's nodes, so the binding lacks the functions behind custom backward passes there.
/// </remarks>
internal static class LibTorchVersions
{
    public static Version Oldest { get; } = Series(Version.Parse(LibTorchPackage.Version));

    /// <summary>The version that <c>.ci/install all</c> installs.</summary>
    public static Version Newest { get; } = new(2, 12);

    /// <summary>The accepted versions, for a message.</summary>
    public static string Range => $"{Oldest} to {Newest}";

    /// <param name="version">Null for a build that is too old to report its version.</param>
    public static bool Accepts([NotNullWhen(true)] Version? version) =>
        version is not null && Series(version) >= Oldest && Series(version) <= Newest;

    private static Version Series(Version version) => new(version.Major, version.Minor);
}
