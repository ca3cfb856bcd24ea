using System.Reflection;

namespace Skein.Jobs.Commands;

/// <summary>
/// Checks for the packages that <c>Skein.Jobs.Slim</c> leaves out. The runtime needs an assembly as soon as it compiles a method that names
/// one of its types, so the check belongs in that method's caller.
/// </summary>
internal static class OptionalPackages
{
    /// <exception cref="UsageException">The program lacks the package.</exception>
    public static void RequireFederatedServer() => Require("Skein.Federated.Server", "a federated coordinator");

    /// <param name="package">The package and its assembly.</param>
    /// <param name="feature">The feature that needs it, as the subject of a sentence.</param>
    /// <exception cref="UsageException">The program lacks the package.</exception>
    public static void Require(string package, string feature)
    {
        try
        {
            Assembly.Load(package);
        }
        catch (FileNotFoundException)
        {
            throw new UsageException($"{feature} needs a package that this program does not reference: run dotnet add package {package}");
        }
    }
}
