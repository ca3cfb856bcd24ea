[assembly: AssemblyFixture(typeof(Skein.EndToEnd.Packages.PackageFeed))]

namespace Skein.EndToEnd.Packages;

/// <summary>Makes a class wait for the installation of <see cref="PackageFeed"/>. A collection would run its classes in turn.</summary>
public sealed class InstalledFeed(PackageFeed feed) : IAsyncLifetime
{
    public ValueTask InitializeAsync() => new(feed.Installed);

    public ValueTask DisposeAsync() => ValueTask.CompletedTask;
}
