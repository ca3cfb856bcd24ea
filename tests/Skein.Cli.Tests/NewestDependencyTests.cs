using System.Reflection;
using System.Reflection.Metadata;
using System.Reflection.Metadata.Ecma335;
using System.Reflection.PortableExecutable;

namespace Skein.Cli.Tests;

/// <summary>The libraries are compiled against the oldest versions of their dependencies, and this project has the newest.</summary>
public sealed class NewestDependencyTests
{
    [Fact]
    [Trait("Tier", "Full")]
    public void Every_type_and_member_that_the_libraries_use_still_exists()
    {
        string[] libraries = Directory.GetFiles(AppContext.BaseDirectory, "Skein.*.dll");
        Assert.Contains(libraries, static path => Path.GetFileName(path) == "Skein.Training.Azure.dll");
        Assert.All(libraries, static path =>
        {
            Assembly library = Assembly.LoadFrom(path);
            // This fails if an interface or a base class has gained an abstract member.
            Assert.NotEmpty(library.GetTypes());
            Assert.All(ListReferences(path), token => Assert.NotNull(library.ManifestModule.ResolveMember(token)));
        });
    }

    // Members of generic types are left out, because only the method that uses one knows its type arguments.
    private static int[] ListReferences(string path)
    {
        using var image = new PEReader(File.OpenRead(path));
        MetadataReader reader = image.GetMetadataReader();
        IEnumerable<EntityHandle> types = reader.TypeReferences.Select(static type => (EntityHandle)type);
        IEnumerable<EntityHandle> members = reader.MemberReferences
            .Where(member => reader.GetMemberReference(member).Parent.Kind == HandleKind.TypeReference)
            .Select(static member => (EntityHandle)member);
        return [.. types.Concat(members).Select(static handle => MetadataTokens.GetToken(handle))];
    }
}
