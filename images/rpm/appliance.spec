# images/package has built all files already. run_rpmbuild in images/common.sh defines the macros that begin with "appliance_".
Name: appliance
Version: %{appliance_version}
Release: %{appliance_revision}
Summary: Clustered host firewall with Calico's policy model
License: Apache-2.0
# Fedora and RHEL give nftables the epoch 1, with which their 0.9.8 would count as newer than a plain 1.0.1. openSUSE has no epoch.
Requires: (nftables >= 1:1.0.1 or (nftables >= 1.0.1 with nftables < 1:0))
# The units and the scripts call these. rpmbuild finds the libraries itself.
Requires: coreutils, grep, sed
Recommends: ca-certificates
# In a new image, systemctl must exist before the script that enables the units.
OrderWithRequires(post): systemd

# The files must stay equal to those of the Debian package.
%global __os_install_post %{nil}
%global debug_package %{nil}
%global _build_id_links none
# The RPM must not depend on the time or the host of the build.
%global use_source_date_epoch_as_buildtime 1
%global clamp_mtime_to_source_date_epoch 1
%global _buildhost localhost

%description
%include %{appliance_work}/description

%install
cp -a '%{appliance_work}/root/.' '%{buildroot}'

%post -f %{appliance_work}/post

%preun -f %{appliance_work}/preun

%postun -f %{appliance_work}/postun

%files -f %{appliance_work}/files
%dir /etc/appliance
%dir /usr/lib/systemd/system/nftables.service.d
